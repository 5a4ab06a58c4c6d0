# shellcheck shell=bash disable=SC2154
# What k0s does with etcd. replay.sh runs this.
#
# Source: k0sproject/k0s, pkg/component/controller/etcd.go, pkg/etcd, pkg/backup and
# pkg/supervisor.
suites=(TLS_ECDHE_{ECDSA,RSA}_WITH_{AES_128_GCM_SHA256,AES_256_GCM_SHA384,CHACHA20_POLY1305_SHA256})
openssl genrsa -traditional -out pki/jwt.key 2048
openssl rsa -in pki/jwt.key -pubout -out pki/jwt.pub

export _K0S_MANAGED=yes

start() {
    local initial=()
    # Without this file, a node with a join token adds a voter. That fails if it is a member.
    if [ "$1" != 1 ] && [ ! -f "n$1/member/snap/db" ]; then
        add "$1"
        initial=(--initial-cluster="$cluster" --initial-cluster-state=existing)
    fi
    set_tls_flags "$1"
    # All members advertise the same client URL.
    serve "$1" --name="n$1" --data-dir="n$1" --log-level=info --enable-pprof=false \
        --{listen,advertise}-client-urls=https://127.0.0.1:2379 \
        --{listen,initial-advertise}-peer-urls="$(peer_url "$1")" \
        --tls-min-version=TLS1.2 --cipher-suites="$(IFS=,; echo "${suites[*]}")" \
        --auth-token=jwt,pub-key=pki/jwt.pub,priv-key=pki/jwt.key,sign-method=RS512,ttl=10m \
        "${tls[@]}" "${initial[@]}"
}

# The first controller, two joins, and a restart of all.
for number in 1 2 3; do start $number; done
check 1 2 3
stop 1 2 3
for number in 1 2 3; do start $number; done
check 1 2 3

# `k0s etcd leave`. Without `member`, the node joins again.
remove 3
stop 3
check 1 2
rm -r n3/member
start 3
check 1 2 3

# `k0s backup` and `k0s restore`.
client 1 snapshot save snapshot.db
stop 1 2 3
restore
start 1
check 1
