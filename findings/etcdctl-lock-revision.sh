#!/usr/bin/env bash
# etcdctl 3.4.23: a command under `etcdctl lock` guards a write with the two variables that it gets,
# as `create("$ETCD_LOCK_KEY") = "$ETCD_LOCK_REV"`. Expected: the guard holds while the lock is
# held. Actual: it holds only if the lock was free. After a wait, ETCD_LOCK_REV is the store's
# revision at the end of the wait, not the revision of the key.
source "$(dirname "$0")/etcd.bash"
start_etcd
export ETCDCTL_ENDPOINTS=$etcd PATH=$folder/usr/bin:$PATH
guard='printf "create(\"%s\") = \"%s\"\n\n\n\n" "$ETCD_LOCK_KEY" "$ETCD_LOCK_REV" | etcdctl txn'
lock() { timeout 60 etcdctl lock job -- sh -c "$guard"; }
expect 'the guard of a free lock' SUCCESS "$(lock)"

# Any older key below job/ counts as the holder.
command etcdctl put job/holder '' >/dev/null
lock >"$folder/seen" &
waiter=$!
for _ in $(seq 100); do
  [ "$(command etcdctl get --prefix --keys-only job/ | grep -c job/)" = 2 ] && break
  sleep 0.1
done
command etcdctl del job/holder >/dev/null
wait "$waiter"
expect 'the guard after a wait' FAILURE "$(cat "$folder/seen")"
