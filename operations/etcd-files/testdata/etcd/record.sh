#!/usr/bin/env bash
# Records the directories beside this script: data directories of an etcd 3.4 that was killed.
# record.sh BIN: BIN holds etcd and etcdctl 3.4.23. Needs curl. The log's empty end is cut off.
set -euo pipefail
cd "$(dirname "$0")"
bin=$1
port=23790
run() { # run NAME FLAGS...: starts an etcd whose database is not written after its start
  name=$1
  shift
  rm -rf "$name"
  "$bin/etcd" --data-dir "$name" --backend-batch-interval 1h --listen-client-urls "http://127.0.0.1:$port" \
    --advertise-client-urls "http://127.0.0.1:$port" "$@" 2>/dev/null &
  pid=$!
  until curl -sf "http://127.0.0.1:$port/health" >/dev/null; do sleep 0.1; done
}
end() {
  kill -9 "$pid"
  wait "$pid" || true
  rm -f "$name"/member/wal/*.tmp
  python3 - "$name"/member/wal/*.wal <<'P'
import sys
for path in sys.argv[1:]:
    data = open(path, "rb").read().rstrip(b"\0")
    open(path, "wb").write(data + b"\0" * (-len(data) % 8 + 8))
P
}
ctl() { ETCDCTL_API=3 "$bin/etcdctl" --endpoints "127.0.0.1:$port" "$@" >/dev/null; }
v2() { curl -sf "http://127.0.0.1:$port/v2/$1" -X "${@:2}" >/dev/null; }

run v3
ctl put a 1
ctl put a "$(printf 'x%.0s' {1..40})"
ctl put b 2
ctl del b
printf 'value("a") = "%s"\n\nput a swapped\nput c 3\n\nput d 4\n\n' "$(printf 'x%.0s' {1..40})" | ctl txn
for ttl in 500 600; do curl -sf "http://127.0.0.1:$port/v3/lease/grant" -d "{\"ID\": $ttl, \"TTL\": $ttl}" >/dev/null; done
ctl put --lease=$(printf %x 500) l 5
ctl put --lease=$(printf %x 600) m 6
ctl lease revoke $(printf %x 600)
ctl compact 4
ctl user add root:secret
ctl user grant-role root root
ctl role add r
ctl role grant-permission r readwrite --prefix p
ctl user add al:pass
ctl user grant-role al r
ctl auth enable
ctl --user al:pass put p1 7
ctl --user al:pass put q1 8 2>/dev/null || true
end

run v2 --enable-v2 --snapshot-count 12
v2 keys/a PUT -d value=1
v2 keys/d/x PUT -d value=2 -d ttl=5000
v2 keys/e PUT -d dir=true -d ttl=6000
v2 keys/q POST -d value=first
v2 keys/old PUT -d value=gone
for value in 1 2 3 4 5 6; do ctl put /three $value; done
# From here on, only the log has it.
v2 keys/a PUT -d value=2 -d prevValue=1
v2 keys/old DELETE
v2 keys/q POST -d value=second
v2 keys/short PUT -d value=ends -d ttl=1
until ! v2 keys/short GET; do sleep 0.1; done
v2 "keys/bytes?prevExist=false" PUT --data-urlencode "value=$(printf 'y%.0s' {1..40})"
v2 auth/users/root PUT -d '{"user": "root", "password": "secret"}'
v2 auth/roles/guest PUT -d '{"role": "guest", "permissions": {"kv": {"read": ["/*"], "write": []}}}'
v2 auth/enable PUT
curl -si -u root:secret "http://127.0.0.1:$port/v2/keys/?recursive=true&sorted=true"
end
