# Sourced by the scripts: creates a temporary folder. On exit, stops the server and removes the
# folder.
set -euo pipefail
folder=$(mktemp -d)
server=
finish() {
  [ -z "$server" ] || { kill "$server" && wait "$server"; } 2>/dev/null || true
  rm -rf "$folder"
}
trap finish EXIT

# Starts Debian's etcd 3.4.23 with the given flags. Its address is in $etcd, its client is
# `etcdctl`.
start_etcd() {
  chmod 755 "$folder"
  local packages=(etcd-server=3.4.23-4+b4 etcd-client=3.4.23-4+b4)
  (cd "$folder" && { apt-get download -q "${packages[@]}" || { apt-get update -q && apt-get download -q "${packages[@]}"; }; }) >"$folder/apt.log" 2>&1 ||
    { cat "$folder/apt.log"; exit 2; }
  for package in "$folder"/*.deb; do dpkg-deb -x "$package" "$folder"; done
  local ports
  ports=($(python3 -c 'import socket
a, b = socket.socket(), socket.socket()
a.bind(("127.0.0.1", 0)); b.bind(("127.0.0.1", 0))
print(a.getsockname()[1], b.getsockname()[1])'))
  etcd=http://127.0.0.1:${ports[0]}
  local peer=http://127.0.0.1:${ports[1]}
  "$folder/usr/bin/etcd" --data-dir "$folder/data" --listen-client-urls "$etcd" --advertise-client-urls "$etcd" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer" "$@" >"$folder/etcd.log" 2>&1 &
  server=$!
  for _ in $(seq 100); do
    curl -sf "$etcd/health" | grep -q true && return
    sleep 0.1
  done
  cat "$folder/etcd.log"
  exit 2
}

etcdctl() {
  ETCDCTL_API=3 timeout 20 "$folder/usr/bin/etcdctl" --endpoints "$etcd" "$@"
}

# Prints the actual result, and fails if it differs from the expected one.
expect() {
  local what=$1 expected=$2 seen=$3
  printf '%s: %s\n' "$what" "$seen"
  [ "$seen" = "$expected" ] || { printf 'CHANGED: this was %s\n' "$expected"; exit 1; }
}

# Starts kube-apiserver 1.34.3 on $etcd, and changes to the folder. Needs micromamba and openssl.
start_api_server() {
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
  for _ in $(seq 120); do
    [ "$(call_api /readyz)" = 200 ] && [ "$(call_api /api/v1/namespaces/default)" = 200 ] && break
    sleep 0.5
  done
}

# Requests a path from the API server. Prints the status, and writes the body to `response`.
call_api() {
  curl -s -m 10 --cacert apiserver.crt -o response -w '%{http_code}' -H 'Authorization: Bearer token' "https://127.0.0.1:$port$1" "${@:2}"
}
