#!/usr/bin/env bash
# etcd 3.4.23, v2 API: a PUT with a JSON body.
# Expected: the request is refused, or its "value" is stored.
# Actual: the response is 200, and the key now has an empty value. etcd reads only form fields, and
# treats a missing value as empty.
source "$(dirname "$0")/etcd.bash"
start_etcd --enable-v2

key=$etcd/v2/keys/setting
value() { python3 -c 'import json, sys; print(repr(json.load(sys.stdin)["node"]["value"]))'; }
curl -s "$key" -X PUT -d value=precious >/dev/null
expect 'status of the PUT with a JSON body' 200 \
  "$(curl -s -o /dev/null -w '%{http_code}' "$key" -X PUT -H 'Content-Type: application/json' -d '{"value": "new"}')"
expect 'value after it' "''" "$(curl -s "$key" | value)"
