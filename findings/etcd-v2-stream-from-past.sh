#!/usr/bin/env bash
# etcd 3.4.23, v2 API: a streaming watch (`wait=true&stream=true`) that begins at an index in the
# past. Expected: the stream sends every event from that index on, and then new ones. Actual: it
# sends the first event, and then nothing, neither past nor new events. Clients must send a new
# request after each event.
source "$(dirname "$0")/etcd.bash"
start_etcd --enable-v2

key=$etcd/v2/keys/counter
first=$(curl -s "$key" -X PUT -d value=1 | python3 -c 'import json, sys; print(json.load(sys.stdin)["node"]["modifiedIndex"])')
curl -s "$key" -X PUT -d value=2 >/dev/null
timeout 4 curl -sN "$key?wait=true&stream=true&waitIndex=$first" >"$folder/events" &
stream=$!
for _ in $(seq 30); do [ -s "$folder/events" ] && break; sleep 0.1; done
curl -s "$key" -X PUT -d value=3 >/dev/null
wait "$stream" || true
expect 'values in the stream, of 1, 2 and 3' 1 \
  "$(python3 -c 'import json, sys; print(*(json.loads(line)["node"]["value"] for line in sys.stdin))' <"$folder/events")"
