#!/usr/bin/env bash
# Watches /app/ with TLS and a login, and misses no change. See docs/guide/clients.md.
#
# Uses curl, jq and the v2 API, where keys and values are plain text. Without `stream=true`, a watch
# returns after the first change.

members=(https://10.0.0.1:2379 https://10.0.0.2:2379 https://10.0.0.3:2379)

request() {
    # If nothing arrives for a minute, the member may be down.
    curl --silent --show-error --no-buffer --cacert ca.crt --user ann:pass --connect-timeout 5 \
        --speed-limit 1 --speed-time 60 "$member$1" "${@:2}"
}

# Finds a member that responds.
connect() {
    while true; do
        for member in "${members[@]}"; do
            request /health --fail >/dev/null && return
        done
        sleep 1
    done
}

connect
request /v2/keys/app/color -X PUT -d value=red
request '/v2/keys/app/color?prevValue=red' -X PUT -d value=green

next=
while sleep 1 && connect; do
    if [ -z "$next" ]; then
        # The keys, and the index of the last change.
        { read -r keys && read -r index; } < <(request '/v2/keys/app/?recursive=true' -w '%header{x-etcd-index}\n') || continue
        jq -r '.. | objects | select(.value) | "\(.key) = \(.value)"' <<<"$keys"
        next=$((index + 1))
    fi
    while read -r index change; do
        echo "$change"
        case $index in
            error401) next=; break ;; # The index was compacted.
            error*) break ;;
        esac
        next=$((index + 1))
    done < <(request "/v2/keys/app/?recursive=true&wait=true&stream=true&waitIndex=$next" |
        jq --unbuffered -r 'if .errorCode then "error\(.errorCode) \(.message)" else
            "\(.node.modifiedIndex) \(.action) \(.node.key) \(.node.value // "")" end')
done
