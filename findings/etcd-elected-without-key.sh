#!/usr/bin/env bash
# etcd 3.4.23, election service: the lease of a waiting candidate is revoked, then the leader
# resigns. Expected: Campaign fails, because the candidate's key was deleted with its lease. Actual:
# Campaign succeeds, and returns a key that no longer exists. A third candidate that campaigns now
# becomes leader, too.
source "$(dirname "$0")/etcd.bash"
start_etcd

call() { timeout 20 curl -s "$etcd/v3/$1" -d "$2"; }
field() { python3 -c 'import functools, json, sys
print(functools.reduce(lambda part, name: part[name], sys.argv[1].split("."), json.load(sys.stdin)))' "$1"; }
name=$(printf job | base64)
first=$(call lease/grant '{"TTL": 60}' | field ID)
second=$(call lease/grant '{"TTL": 60}' | field ID)
leader=$(call election/campaign "{\"name\": \"$name\", \"lease\": $first}" | field leader.key)
call election/campaign "{\"name\": \"$name\", \"lease\": $second}" >"$folder/second" &
campaign=$!
for _ in $(seq 50); do
  [ "$(etcdctl get --prefix job/ --keys-only | grep -c job)" = 2 ] && break
  sleep 0.1
done
call lease/revoke "{\"ID\": $second}" >/dev/null
call kv/deleterange "{\"key\": \"$leader\"}" >/dev/null
wait "$campaign"
expect 'the second candidate leads by lease' "$second" "$(field leader.lease <"$folder/second")"
expect 'keys of the election' '' "$(etcdctl get --prefix job/ --keys-only)"
third=$(call lease/grant '{"TTL": 60}' | field ID)
expect 'the third candidate leads by lease' "$third" "$(call election/campaign "{\"name\": \"$name\", \"lease\": $third}" | field leader.lease)"
