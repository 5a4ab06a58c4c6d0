#!/usr/bin/env bash
# Leader election: one process writes the plan, and the others stand by.
#
#     apt install etcd-client    # tested with etcdctl 3.4.23
#     ./election.sh              # in two terminals, while `quorate demo` runs
#
# Press k in the demo: the same process keeps leading, with the same token. Stop it or suspend it
# (Ctrl-Z), and another takes over after about ten seconds.
#
# `etcdctl elect` cannot run a command, and its TTL is always 60 s. `quoratectl elect` can.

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

# Renews the lease. It runs in the foreground: a background job could outlive this script, and keep
# a dead leader's key. If it fails, the guard or the next read notices that our key is gone.
renew() { etcdctl lease keep-alive --once "$lease" >/dev/null; }

# Waits until our key is the oldest, and sets the token. Fails if the key is gone.
campaign() {
  etcdctl put "$key" $$ --lease "$lease" >/dev/null || return
  while true; do
    renew
    candidates=$(retry etcdctl get --prefix /examples/election/ --sort-by CREATE -w fields)
    [[ $candidates == *"\"$key\""* ]] || return
    if [[ $(grep -m 1 '^"Key"' <<<"$candidates") == *"\"$key\"" ]]; then
      token=$(awk '/^"CreateRevision"/ { print $3; exit }' <<<"$candidates")
      return 0
    fi
    sleep 1
  done
}

lead() {
  while true; do
    renew
    sleep 1 # Your work. Each round must be much shorter than the TTL.
    # We may have been paused and replaced meanwhile. Only the guard can tell.
    [[ $(retry guarded_put /examples/plan "$$ $token") == SUCCESS* ]] || break
    echo "$$ leads with token $token: wrote the plan"
  done
  echo "$$ lost the leadership"
}

trap exit INT
while true; do
  read -r _ lease _ < <(retry etcdctl lease grant 10)
  key=/examples/election/$lease
  echo "$$ stands by"
  if campaign; then lead; else sleep 1; fi
  etcdctl lease revoke "$lease" &>/dev/null # Deletes our key. If this fails, the lease expires.
done
