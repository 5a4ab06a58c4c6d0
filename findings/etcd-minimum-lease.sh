#!/usr/bin/env bash
# etcd 3.4.23: a lease of 5 s on a server with a long election timeout, as is usual for members in
# different data centres. Expected: the lease expires after 5 s.
# Actual: it expires after 15 s. The minimum TTL is one and a half election timeouts, and only the
# TTL in the response shows this.
source "$(dirname "$0")/etcd.bash"
start_etcd --heartbeat-interval 1000 --election-timeout 10000

expect 'TTL of a lease of 5 s' 15 "$(etcdctl lease grant 5 | sed 's/.*TTL(\([0-9]*\)s)/\1/')"
