#!/usr/bin/env bash
# Watches /app/ with TLS and a login, and misses no change. See docs/guide/clients.md.
#
# Uses curl, jq and the JSON gateway of the v3 API, where keys and values are base64-encoded.

members=(https://10.0.0.1:2379 https://10.0.0.2:2379 https://10.0.0.3:2379)

request() {
    # If nothing arrives for a minute, the member may be down.
    curl --silent --show-error --no-buffer --cacert ca.crt --header "Authorization: $token" --connect-timeout 5 \
        --speed-limit 1 --speed-time 60 "$member/v3/$1" --data "$2"
}

# Logs in to the first member that responds.
connect() {
    while true; do
        for member in "${members[@]}"; do
            token=
            token=$(request auth/authenticate '{"name": "ann", "password": "pass"}' | jq -r .token)
            [ -n "$token" ] && return
        done
        sleep 1
    done
}

encode() { printf %s "$1" | base64 -w 0; }

connect
key=$(encode /app/color) red=$(encode red) green=$(encode green)
request kv/put '{"key": "'$key'", "value": "'$red'"}' >/dev/null
request kv/txn '{
    "compare": [{"key": "'$key'", "target": "VALUE", "value": "'$red'"}],
    "success": [{"request_put": {"key": "'$key'", "value": "'$green'"}}]
}' | jq '"changed from red to green: \(.succeeded // false)"'

# All keys that start with /app/: "0" is the character after "/".
range='"key": "'$(encode /app/)'", "range_end": "'$(encode /app0)'"'
next=
while sleep 1 && connect; do
    if [ -z "$next" ]; then
        keys=$(request kv/range "{$range}") || continue
        jq -r '.kvs[]? | "\(.key | @base64d) = \(.value // "" | @base64d)"' <<<"$keys"
        next=$(jq '(.header.revision | tonumber) + 1' <<<"$keys")
    fi
    while read -r revision change; do
        echo "$change"
        case $revision in
            compacted) next=; break ;;
            canceled) break ;;
        esac
        next=$((revision + 1))
    done < <(request watch "{\"create_request\": {$range, \"start_revision\": $next}}" |
        jq --unbuffered -r '.result |
            if .compact_revision then "compacted" elif .canceled then "canceled \(.cancel_reason)" else .events[]? |
            "\(.kv.mod_revision) \(.type // "PUT") \(.kv.key | @base64d) \(.kv.value // "" | @base64d)" end')
done
