#!/usr/bin/env bash
# kube-apiserver 1.34.3: add a label to a ControllerRevision that was created from JSON with a space
# in its `data`. Expected: white space in JSON has no meaning, and a patch of the labels does not
# touch `data`. Actual: 422, "data: … field is immutable". The same object without the space accepts
# the patch. Needs micromamba and openssl.
source "$(dirname "$0")/etcd.bash"
start_etcd
cd "$folder"
micromamba create --yes --quiet --channel=conda-forge --prefix "$folder/kubernetes" kubernetes-server=1.34.3
openssl genrsa -out key 2>/dev/null
echo token,admin,1,system:masters >tokens
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
kubernetes/bin/kube-apiserver --etcd-servers="$etcd" --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port="$port" \
  --endpoint-reconciler-type=none --cert-dir=. --token-auth-file=tokens --service-account-issuer=https://localhost \
  --service-account-key-file=key --service-account-signing-key-file=key >api.log 2>&1 &
api=$!
trap '{ kill -9 $api && wait $api; } 2>/dev/null || true; finish' EXIT

call() {
  curl -s -m 10 --cacert apiserver.crt -o response -w '%{http_code}' -H 'Authorization: Bearer token' "https://127.0.0.1:$port$1" "${@:2}"
}
for _ in $(seq 120); do
  [ "$(call /api/v1/namespaces/default)" = 200 ] && break
  sleep 0.5
done
create_and_label() {
  local path=/apis/apps/v1/namespaces/default/controllerrevisions
  echo "$(call $path --json "{\"metadata\":{\"name\":\"$1\"},\"revision\":1,\"data\":$2}")" \
    "$(call "$path/$1" -X PATCH -H 'Content-Type: application/merge-patch+json' -d '{"metadata":{"labels":{"a":"b"}}}')"
}
expect 'without a space' '201 200' "$(create_and_label compact '{"a":1}')"
expect 'with a space' '201 422' "$(create_and_label spaced '{"a": 1}')"
expect 'the reason' 'field is immutable' "$(grep -o -m1 'field is immutable' response | head -1)"
