#!/usr/bin/env bash
# Packs the programs in a directory as a tarball, .deb, .rpm and container images: pack.sh [--deb]
# PROGRAMS VERSION TARGET
#
# With --deb, it packs only the tarball and the .deb files, which need no further tools.
#
# `cargo xtask dist` builds the programs, installs the tools that this needs, and calls it.
set -euo pipefail
umask 022
only_deb=false
if [ "${1-}" = --deb ]; then
    only_deb=true
    shift
fi
programs=$(realpath "$1") target=$(realpath "$3")
# Package managers sort 1.0~rc before 1.0.
version=${2//-/\~}
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The files of all packages, as they are installed.
root=$work/root
share=$root/usr/share
completion=(bash=bash-completion/completions/@ zsh=zsh/site-functions/_@ fish=fish/vendor_completions.d/@.fish)
mkdir -p "$root/usr/bin" "$share"/{man/man1,doc/quorate}
cp -r root/. "$root"
cp ../monitoring/* ../docs/openapi.json "$share/quorate"
cp ../LICENSE "$share/doc/quorate/copyright"
gzip -9nc ../CHANGELOG.md > "$share/doc/quorate/changelog.gz"
strip -o "$root/usr/bin/quorate" "$programs/quorate"
ln -s quorate "$root/usr/bin/quoratectl"
for name in quorate quoratectl; do
    ./manual.sh "$root/usr/bin/$name" "$2" "$share/man/man1"
    command=("$root/usr/bin/$name")
    if [ $name = quorate ]; then
        command+=(util)
    fi
    for entry in "${completion[@]}"; do
        file=$share/${entry#*=}
        file=${file/@/$name}
        mkdir -p "$(dirname "$file")"
        "${command[@]}" completion "${entry%%=*}" > "$file"
    done
done
gzip -9n "$share/man/man1"/*
# The modes in a checkout depend on its umask.
chmod -R u=rwX,go=rX "$root"

# Unpacked into /usr/local, usr/bin becomes /usr/local/bin.
name=quorate-$version-linux-$(uname -m)
tar -czf "$target/$name.tar.gz" -C "$root" --owner=0 --group=0 --sort=name --transform "s,^usr,$name," usr

deb() {
    local size
    size=$(du -sk "$work/$1" | cut -f1)
    cp -r "deb/$1" "$work/$1/DEBIAN"
    sed -i "s/@VERSION@/$version/; s/@ARCH@/$(dpkg --print-architecture)/; s/@SIZE@/$size/" "$work/$1/DEBIAN/control"
    chmod -R u=rwX,go=rX "$work/$1/DEBIAN"
    dpkg-deb --root-owner-group --build "$work/$1" "$target"
}
cp -al "$root" "$work/quorate"
mv "$work/quorate/usr/share/zsh"/{site-functions,vendor-completions}
deb quorate
mkdir -p "$work/quorate-etcd/usr/bin"
ln -s quorate "$work/quorate-etcd/usr/bin/etcd"
ln -s quorate "$work/quorate-etcd/usr/bin/etcdutl"
ln -s quoratectl "$work/quorate-etcd/usr/bin/etcdctl"
deb quorate-etcd
if $only_deb; then
    exit
fi

rpmbuild -bb --quiet --define "_topdir $work/rpm" --define "_rpmdir $target" --define "version $version" \
    --define "root $root" quorate.spec

./image.sh "$programs" "$target/$name.oci.tar"
./image.sh --etcd "$programs" "$target/etcd-$name.oci.tar"
