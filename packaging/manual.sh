#!/usr/bin/env bash
# Writes a manual page for a program and each of its commands: manual.sh PROGRAM VERSION DIRECTORY
set -euo pipefail
program=$1 version=$2 directory=$3
converter=$(dirname "$0")/manual.awk

# Writes the page of a command such as `member add`, and those of its subcommands.
write_pages() {
    local page subcommands subcommand
    page=$(IFS=-; echo "$(basename "$program")${*:+-}$*")
    subcommands=$("$program" "$@" --help |
        awk -v page="$page" -v version="$version" -v file="$directory/$page.1" -f "$converter")
    for subcommand in $subcommands; do
        write_pages "$@" "$subcommand"
    done
}
write_pages
