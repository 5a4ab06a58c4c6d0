#!/usr/bin/env bash
# etcdctl 3.4.23: a put inside `etcdctl txn` has its value in single quotes, as on the command line.
# Expected: the whole value is stored, as with double quotes. Actual: the transaction reports
# SUCCESS, and stores only the first character. etcdctl 3.7.1 stores the whole value.
source "$(dirname "$0")/etcd.bash"
start_etcd
export ETCDCTL_ENDPOINTS=$etcd PATH=$folder/usr/bin:$PATH
put() { printf '\nput greeting %s\n\n\n' "$1" | command etcdctl txn | sed -n 1p; }
get() { command etcdctl get greeting --print-value-only; }
expect 'the result with double quotes' SUCCESS "$(put '"hello world"')"
expect 'the value' 'hello world' "$(get)"
expect 'the result with single quotes' SUCCESS "$(put "'hello world'")"
expect 'the value' h "$(get)"
