#!/usr/bin/env bash
# A lock with a fencing token: processes take turns to write a report in three steps.
#
#     apt install etcd-client    # tested with etcdctl 3.4.23
#     ./lock.sh                  # in two terminals, while `quorate demo` runs
#
# Press k in the demo: the turns continue. Suspend the holder (Ctrl-Z) until another process has the
# lock, and resume it (fg): its next write is refused.
#
# `etcdctl lock` lets its command run on after the lock is lost. `quoratectl lock` stops it.

export ETCDCTL_ENDPOINTS=127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379

# A failed command may have been executed, so it must be safe to repeat.
retry() { until "$@"; do sleep 0.2; done; }

# `etcdctl txn` parses its input as Go strings, so escape every byte as \xNN.
escape() { printf %s "$1" | od -An -v -tx1 | tr -d ' \n' | sed 's/../\\x&/g'; }

# Writes $2 to the key $1, but only if our key still exists. Prints SUCCESS or FAILURE first.
guarded_put() {
  printf 'create("%s") = "%s"\n\nput -- "%s" "%s"\n\n\n' \
    "$(escape "$key")" "$token" "$(escape "$1")" "$(escape "$2")" | etcdctl txn
}

write_report() {
  key=$ETCD_LOCK_KEY
  # If etcdctl had to wait, ETCD_LOCK_REV is later than the key's creation, so read the key.
  token=$(retry etcdctl get "$key" -w fields | awk '/^"CreateRevision"/ { print $3 }')
  [ -n "$token" ] || return
  for step in 1 2 3; do
    sleep 1 # Your work. Send the token with every request to another system.
    # We may have been paused and replaced meanwhile. Only the guard can tell.
    if [[ $(retry guarded_put /examples/report "$name $token") != SUCCESS* ]]; then
      echo "$name lost the lock"
      return 1
    fi
    echo "$name holds the lock with token $token: wrote step $step"
  done
}

export name=$$
export -f retry escape guarded_put write_report
trap exit INT
while true; do
  # Waits for the lock, and renews its lease while the command runs.
  etcdctl lock --ttl 10 /examples/lock -- bash -c write_report || sleep 1
done
