#!/bin/sh
# Writes the archives in this directory. PATH must have quorate and quoratectl of commit 1fee46a0.
# Needs root.
set -eu
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
# A small file system gets small segments.
mount -t tmpfs -o size=128m tmpfs "$work"
cd "$work"
url=http://127.0.0.1:23790
peer=http://127.0.0.1:23800
export ETCDCTL_ENDPOINTS=$url

start() {
    quorate --name=m0 --listen-client-urls=$url --advertise-client-urls=$url \
        --listen-peer-urls=$peer --initial-advertise-peer-urls=$peer --bcrypt-cost=4 "$@" 2>>log &
    server=$!
    until quoratectl endpoint health >/dev/null 2>&1; do sleep 0.1; done
}

# Writes are uploaded every second.
kill_after_upload() {
    sleep 3
    kill -KILL $server
    wait $server || true
}

# Spare files are only preallocated space.
pack() {
    rm -f "$1"/data/*.spare
    tar --owner=0 --group=0 -C "$1" -czf "$out/$1.tar.gz" .
}

fill() {
    quoratectl "$@" put key first
    quoratectl "$@" put key "a value that is long enough to stay in the log"
    quoratectl "$@" put deleted value
    quoratectl "$@" del deleted
    lease=$(quoratectl "$@" lease grant 9000000000 | cut -d ' ' -f 2)
    quoratectl "$@" put leased value --lease="$lease"
    quoratectl "$@" user add root:secret
    quoratectl "$@" user add ann:secret
}

mkdir plain tenant-in-log tenant-in-checkpoint snapshots

start --data-dir=plain/data --backup-to="$work/plain/backup"
sleep 2
fill
kill_after_upload
pack plain

# The first full copy of the backup is older than the tenant, and there is no checkpoint.
start --data-dir=tenant-in-log/data --backup-to="$work/tenant-in-log/backup"
sleep 2
fill
quoratectl tenant create shop
fill --tenant=shop
quoratectl --tenant=shop put owner tenant
quoratectl put owner default-store
quoratectl --tenant=shop snapshot save snapshots/tenant.db
quoratectl snapshot save --default-store snapshots/default-store.db
kill_after_upload
pack tenant-in-log
pack snapshots

# A restore writes a checkpoint, and the new backup begins with a full copy of it.
quorate restore --from=tenant-in-log/backup --data-dir=tenant-in-checkpoint/data --name=m0 \
    --initial-advertise-peer-urls=$peer --bump-revision=0
start --data-dir=tenant-in-checkpoint/data --backup-to="$work/tenant-in-checkpoint/backup"
quoratectl put later value
kill_after_upload
pack tenant-in-checkpoint

cd /
umount "$work"
rmdir "$work"
