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
