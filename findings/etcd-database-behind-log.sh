#!/usr/bin/env bash
# etcd 3.4.23: a write is acknowledged, etcd is killed, and its database file (member/snap/db) is
# restored as `snapshot restore --skip-hash-check` allows. Expected: the restored database contains
# the write, since etcd has acknowledged it. Actual: the write is missing. Until etcd commits the
# next batch to the file, by default after 100 ms, the write is only in the write-ahead log.
source "$(dirname "$0")/etcd.bash"
# A long batch interval, so that the write is not committed to the file before the kill.
start_etcd --backend-batch-interval=1m
expect 'put' 'OK' "$(etcdctl put key value)"
stop() { kill -9 "$server"; wait "$server" 2>/dev/null || true; }
stop
mv "$folder/data" "$folder/killed"
etcdctl snapshot restore "$folder/killed/member/snap/db" --skip-hash-check --data-dir "$folder/data" >"$folder/restore.log" 2>&1
start_etcd
expect 'value in the restored database' '' "$(etcdctl get key --print-value-only)"
stop
rm -r "$folder/data"
mv "$folder/killed" "$folder/data"
start_etcd
expect 'value in the whole data directory' 'value' "$(etcdctl get key --print-value-only)"
