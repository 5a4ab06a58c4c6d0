# shellcheck shell=bash
# Starts the machines n1, n2 and so on, which are ready for kubeadm. sandbox.sh runs this.
#
# Each is a sandbox within this one, with the address 192.0.2.NUMBER. `bin/on` enters it.
#
# | variable | meaning                                                      |
# | `PATH`   | has `bin`, Kubernetes, containerd and runc                   |
# | `CNI`    | the directory of the CNI plugins                             |
# | `IMAGE`  | an archive of `image.sh --etcd`, which each machine can load |
# | `NODES`  | the number of machines                                       |
. "$(dirname "$0")/common.sh"

# Otherwise, all machines together compete for the CPU like a single process.
echo $((NODES * 1024)) > /sys/fs/cgroup/cpu/cpu.shares

# One image has the control plane and Debian's etcd, under the names that kubeadm looks for.
mkdir programs
# CoreDNS is missing, so its pods fail. It cannot be disabled: `kubeadm upgrade apply` checks it.
names=(localhost/etcd:3.4.23-0 localhost/coredns:v1.12.1)
cp /usr/bin/etcd /usr/bin/etcdctl programs
for name in kube-apiserver kube-controller-manager kube-scheduler; do
    cp "$(command -v $name)" programs
    names+=("localhost/$name:$(kubeadm version --output=short)")
done
ldd /usr/bin/etcd | grep -o '/[^ ]*' | xargs cp --parents --target-directory=programs
pack_image programs "${names[@]}"

ip link add machines address 02:00:00:00:00:01 type bridge
ip address add 192.0.2.254/24 dev machines
ip link set machines up
for name in $(seq -f n%g "$NODES"); do
    ip netns add "$name"
    ip link add "$name" master machines up type veth peer eth0 netns "$name"
    mkdir "$name"
    sleep infinity | nsenter --net="/run/netns/$name" \
        "$0" "$(dirname "$0")/kubeadm/machine.sh" "$name" > "log/$name.log" 2>&1 &
done
for name in $(seq -f n%g "$NODES"); do
    retry grep -E '^ready$|has ended' "log/$name.log"
    grep -q '^ready$' "log/$name.log"
done
