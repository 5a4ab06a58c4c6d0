#!/usr/bin/env bash
# Packs the programs in a directory as the container image localhost/quorate:VERSION, in an archive
# for Docker, Podman and containerd: image.sh [--etcd] PROGRAMS ARCHIVE
#
# With --etcd, the image is localhost/quorate/etcd:3.7.0-quorate.VERSION, which replaces etcd's.
#
# Needs mmdebstrap, podman and jq. The programs must run on Debian 12.
set -euo pipefail
umask 022
# With a host, so that no engine ever looks for an untrusted image of this name in a registry.
prefix=localhost/quorate: recipe=Containerfile
if [ "${1-}" = --etcd ]; then
    # kubeadm appends /etcd to the repository. It reads the tag as etcd's version, chooses the flags
    # by it, and skips an upgrade to a lower one.
    prefix=localhost/quorate/etcd:3.7.0-quorate. recipe=Containerfile.etcd
    shift
fi
programs=$(realpath "$1") archive=$(realpath "$2")
tag=$prefix$("$programs/quorate" --version | sed -n 's/^Quorate Version: //p')
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The image has only the C library and the certificates of public authorities besides.
root=$work/context/root
mkdir -p "$work/context/empty"
mmdebstrap --quiet --variant=extract --include=libc6 --dpkgopt='path-exclude=/usr/*/*/gconv/*' bookworm "$root"
mkdir -p "$root"/{etc/ssl/certs,usr/bin,usr/local/bin,usr/share/doc/quorate}
install -d -m 1777 "$root/tmp"
cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs"
install -m 644 ../LICENSE "$root/usr/share/doc/quorate/copyright"
printf '%s\n' root:x:0:0::/root:/sbin/nologin quorate:x:1001:1001::/var/lib/quorate:/sbin/nologin > "$root/etc/passwd"
printf '%s\n' root:x:0: quorate:x:1001: > "$root/etc/group"
strip -o "$root/usr/bin/quorate" "$programs/quorate"
chmod 755 "$root/usr/bin/quorate"
# A hard link, so that `docker cp` and `COPY --from` yield a program.
ln "$root/usr/bin/quorate" "$root/usr/bin/quoratectl"
# etcd's image has its programs in /usr/local/bin, and its operator starts them by that path.
for dir in usr/bin usr/local/bin; do
    ln -s /usr/bin/quorate "$root/$dir/etcd"
    ln -s /usr/bin/quoratectl "$root/$dir/etcdctl"
done
if [ $recipe = Containerfile.etcd ]; then
    # Hard links, because Kubespray extracts these two with `docker cp`, which follows no others.
    ln -f "$root/usr/bin/quorate" "$root/usr/local/bin/etcdutl"
    ln -f "$root/usr/bin/quoratectl" "$root/usr/local/bin/etcdctl"
fi

podman=(podman --root "$work/storage" --runroot "$work/run")
"${podman[@]}" build --quiet --file $recipe --tag "$tag" "$work/context" > /dev/null
"${podman[@]}" save --quiet --format oci-dir --output "$work/oci" "$tag"
# Docker 20.10 refuses an archive without this file, which is not part of the OCI format.
blob='def blob: "blobs/" + (.digest | sub(":"; "/"));'
manifest=$(jq -r "$blob .manifests[0] | blob" "$work/oci/index.json")
jq --arg tag "$tag" "$blob [{Config: .config | blob, RepoTags: [\$tag], Layers: .layers | map(blob)}]" \
    "$work/oci/$manifest" > "$work/oci/manifest.json"
# containerd takes the name from this annotation.
index=$(jq --arg tag "$tag" '.manifests[0].annotations["io.containerd.image.name"] = $tag' "$work/oci/index.json")
echo "$index" > "$work/oci/index.json"
tar -cf "$archive" -C "$work/oci" .
