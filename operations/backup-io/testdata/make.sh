#!/bin/sh
# Writes a sample backup to a new directory. PATH must have quorate and quoratectl.
# Revision N writes "too long to be inline N" to the key k, up to revision 30.
set -eu
sample=$(realpath "$1")
mkdir "$sample"
echo 'this key of a sample backup is no secret' >"$sample/key"
work=$(mktemp -d)
export ETCDCTL_ENDPOINTS=http://127.0.0.1:23791

start() {
    quorate --data-dir="$work/data" --listen-peer-urls=http://127.0.0.1:23801 \
        --listen-client-urls=$ETCDCTL_ENDPOINTS --advertise-client-urls=$ETCDCTL_ENDPOINTS "$@" &
    server=$!
    until quoratectl endpoint health; do sleep 1; done
}

write() {
    for revision in $(seq "$1" "$2"); do quoratectl put k "too long to be inline $revision"; done
}

wait_for_backup() {
    until quoratectl backup status | grep "complete up to revision $1,"; do sleep 1; done
}

trap 'kill $server; wait; rm -r "$work"' EXIT
start
write 2 15
kill $server
wait
start --backup-to="$sample" --backup-key-file="$sample/key"
wait_for_backup 15
write 16 29
wait_for_backup 29
# A chunk that is too short to be compressed.
write 30 30
wait_for_backup 30
