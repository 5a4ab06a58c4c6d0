#!/bin/sh
# Runs the server from this folder in the foreground, without installing it. Arguments are passed
# to the server. The data directory is beside the folder, and its name ends with .data.
set -eu
folder=$(cd "$(dirname "$0")" && pwd)
export ETCD_DATA_DIR="${ETCD_DATA_DIR:-$folder.data}"
assignments=$(quorate util variables print "$folder/settings")
set -a
eval "$(printf '%s\n' "$assignments" | sed "s,^\([^=]*=\)\('*\)/etc/quorate/,\1\"\$folder\"/\2,")"
exec quorate "$@"
