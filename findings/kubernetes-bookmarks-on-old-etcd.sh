#!/usr/bin/env bash
# kube-apiserver 1.34.3 on etcd 3.4.23: add allowWatchBookmarks=true to a working watch from version
# 0. Expected: the option is a hint, which a server without bookmarks ignores. Actual: the status is
# still 200, but the first event is an ERROR: "RequestWatchProgress is disabled". From version 1,
# the same watch works. Needs micromamba and openssl.
source "$(dirname "$0")/etcd.bash"
start_etcd
start_api_server

first_event() {
  echo "$(call_api "/api/v1/namespaces?watch=1&timeoutSeconds=2$1")" "$(head -1 response | cut -d'"' -f4)"
}
expect 'ready' 200 "$(call_api /readyz)"
expect 'from version 0' '200 ADDED' "$(first_event '&resourceVersion=0')"
expect 'from version 1, with bookmarks' '200 ADDED' "$(first_event '&resourceVersion=1&allowWatchBookmarks=true')"
expect 'from version 0, with bookmarks' '200 ERROR' "$(first_event '&resourceVersion=0&allowWatchBookmarks=true')"
expect 'the reason' 'RequestWatchProgress is disabled' "$(grep -o 'RequestWatchProgress is disabled' response)"
