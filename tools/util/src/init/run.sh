#!/bin/sh
# Runs the server from this folder in the foreground, without installing it. Arguments are passed
# to the server. The data directory is beside the folder, and its name ends with .data.
set -eu
folder=$(cd "$(dirname "$0")" && pwd)
export ETCD_DATA_DIR="${ETCD_DATA_DIR:-$folder.data}"
set -a
# shellcheck disable=SC2016
eval "$(sed 's,=/etc/quorate/,="$folder"/,' "$folder/settings")"
exec quorate "$@"
