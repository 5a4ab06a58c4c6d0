#!/bin/sh
# Writes files.tar.gz for testing/e2e/tests/quick/older_directory.rs: a data directory and a
# snapshot. PATH must have quorate and quoratectl of commit a7e519f6. Needs root.
set -eu
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
# A small file system gets small segments.
mount -t tmpfs -o size=128m tmpfs "$work"
cd "$work"
url=http://127.0.0.1:23790
peer=http://127.0.0.1:23800
export ETCDCTL_ENDPOINTS=$url

quorate --name=m0 --listen-client-urls=$url --advertise-client-urls=$url --bcrypt-cost=4 \
    --listen-peer-urls=$peer --initial-advertise-peer-urls=$peer \
    --data-dir=data 2>log &
server=$!
for _ in $(seq 100); do
    quoratectl endpoint health >/dev/null 2>&1 && break
    sleep 0.1
done

quoratectl put key first
quoratectl put key "a value that is long enough to stay in the log"
quoratectl put deleted value
quoratectl del deleted
lease=$(quoratectl lease grant 9000000000 | cut -d ' ' -f 2)
quoratectl put leased value --lease="$lease"
quoratectl user add root:secret
quoratectl user add ann:secret
quoratectl snapshot save snapshot.db
kill $server
wait $server || true

# Spare files are only preallocated space.
rm -f data/*.spare
tar --owner=0 --group=0 -czf "$out/files.tar.gz" data snapshot.db

cd /
umount "$work"
rmdir "$work"
