#!/usr/bin/env bash
# kube-apiserver 1.34.3: add a label to a ControllerRevision that was created from JSON with a space
# in its `data`. Expected: white space in JSON has no meaning, and a patch of the labels does not
# touch `data`. Actual: 422, "data: … field is immutable". The same object without the space accepts
# the patch. Needs micromamba and openssl.
source "$(dirname "$0")/etcd.bash"
start_etcd
start_api_server

create_and_label() {
  local path=/apis/apps/v1/namespaces/default/controllerrevisions
  echo "$(call_api $path --json "{\"metadata\":{\"name\":\"$1\"},\"revision\":1,\"data\":$2}")" \
    "$(call_api "$path/$1" -X PATCH -H 'Content-Type: application/merge-patch+json' -d '{"metadata":{"labels":{"a":"b"}}}')"
}
expect 'without a space' '201 200' "$(create_and_label compact '{"a":1}')"
expect 'with a space' '201 422' "$(create_and_label spaced '{"a": 1}')"
expect 'the reason' 'field is immutable' "$(grep -o -m1 'field is immutable' response | head -1)"
