# pack.sh sets version, and root: a directory with the installed files.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# Less than 1 % larger than by default, and packed in a third of the time.
%global _binary_payload w6.gzdio
%define _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
Name: quorate
Version: %{version}
Release: 1
Summary: Distributed key-value store compatible with etcd
License: Apache-2.0
Requires: systemd

%description
Stores configuration, locks and the state of other systems on one or more machines.
Existing etcd clients and tools work unchanged.

This package contains the quorate server and the quoratectl command-line
client.

%package etcd
Summary: Drop-in etcd, etcdctl and etcdutl commands for Quorate
BuildArch: noarch
Requires: quorate
Provides: etcd
Conflicts: etcd

%description etcd
Links etcd and etcdutl to quorate, and etcdctl to quoratectl, for scripts and programs that call them.

%install
cp -a %{root}/. %{buildroot}
ln -s quorate %{buildroot}/usr/bin/etcd
ln -s quorate %{buildroot}/usr/bin/etcdutl
ln -s quoratectl %{buildroot}/usr/bin/etcdctl

%files
/usr/bin/quorate*
/usr/lib/systemd/system/quorate*.service
/usr/lib/sysusers.d/quorate.conf
/usr/share/bash-completion/completions/quorate*
/usr/share/doc/quorate
/usr/share/fish/vendor_completions.d/quorate*
/usr/share/man/man1/quorate*
/usr/share/quorate
/usr/share/zsh/site-functions/_quorate*

%files etcd
/usr/bin/etcd
/usr/bin/etcdctl
/usr/bin/etcdutl

%post
systemd-sysusers quorate.conf
# No file of the package: upgrades would ask about changes, and a removal would delete the settings
# but keep the data.
[ -e /etc/default/quorate ] || install -D -m 644 /usr/share/quorate/settings /etc/default/quorate
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # After an upgrade, continue with the new version. The server may wait for an operator.
    systemctl try-restart --no-block quorate.service 'quorate@*.service'
fi

%preun
# $1 is the number of versions that remain installed.
if [ $1 -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now quorate.service
    systemctl stop 'quorate@*.service'
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
