#!/bin/sh
# Installs this folder for quorate.service. Run it as root, after installing the package.
#
# If this member is already installed, only its certificate is replaced. Nothing else is ever
# overwritten, and an interrupted run can be repeated.
set -eu
umask 077
cd "$(dirname "$0")"

files='ca.crt member.crt member.key join-secret root-password backup.key'

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

# Prints the last value of a variable in a file of settings.
setting() {
    sed -n "s/^$1=//p" "$2" | tail -n 1
}

# Prints the mount point of a path, which need not exist.
mount_point() {
    path=$1
    while [ ! -e "$path" ]; do path=$(dirname "$path"); done
    findmnt --noheadings --first-only --output TARGET --target "$path"
}

# Names what this folder has and the installed member lacks. It never prints a value.
report_differences() {
    for file in join-secret root-password backup.key; do
        cmp -s "$file" "/etc/quorate/$file" ||
            echo "warning: /etc/quorate/$file differs from this folder's. To replace it, keep a" \
                "copy, run 'install -o quorate -m 400 $PWD/$file /etc/quorate', and restart quorate"
    done
    sed -n 's/^\([A-Za-z0-9_]*\)=.*/\1/p' settings | sort -u | while read -r variable; do
        [ "$(setting "$variable" settings)" = "$(setting "$variable" /etc/default/quorate)" ] ||
            echo "warning: $variable in /etc/default/quorate differs from this folder's settings." \
                'To change it, edit that file, and restart quorate'
    done
    [ "$backup" = "$(setting ETCD_BACKUP_TO /etc/default/quorate)" ] ||
        echo 'A new backup directory must be writable for the user quorate, and be listed in' \
            '/etc/systemd/system/quorate.service.d/init.conf; then run systemctl daemon-reload'
}

install_file() {
    install -o quorate -m 400 "$1" "/etc/quorate/$1.new"
    sync "/etc/quorate/$1.new"
    mv -f "/etc/quorate/$1.new" "/etc/quorate/$1"
}

[ "$(id -u)" = 0 ] || fail 'run this as root'
id quorate > /dev/null 2>&1 || fail 'there is no user quorate: install the package first'
name=$(setting ETCD_NAME settings)
backup=$(setting ETCD_BACKUP_TO settings)
mkdir -p /etc/default
touch /etc/default/quorate
installed_name=$(setting ETCD_NAME /etc/default/quorate)

if [ "$installed_name" = "$name" ] && cmp -s ca.crt /etc/quorate/ca.crt; then
    install_file member.key
    install_file member.crt
    echo "$name: replaced the certificate, and kept the settings and secrets. No restart is needed"
    report_differences >&2
    exit
fi

for file in $files; do
    if [ -e "/etc/quorate/$file" ] && ! cmp -s "$file" "/etc/quorate/$file"; then
        fail "/etc/quorate/$file differs from this folder's. Check that this machine is $name," \
            'and that this is the right cluster. To give the machine a new role, stop its server,' \
            'and move /etc/quorate and /etc/default/quorate elsewhere'
    fi
done
# A server that was started too early has formed a cluster of its own, and would not join.
if [ -e /var/lib/quorate/identity ] && [ "${1:-}" != --keep-data ]; then
    fail "/var/lib/quorate already has data. If it belongs to $name in this cluster, pass" \
        '--keep-data. Otherwise, stop the server, and run:' \
        'quorate util move-aside --new-cluster --data-dir=/var/lib/quorate'
fi

case $backup/ in
/home/* | /root/* | /tmp/* | /var/tmp/*)
    fail "quorate.service cannot access $backup. Change ETCD_BACKUP_TO in the settings of all" \
        'folders, for example to a directory below /mnt or /srv'
    ;;
/?*)
    size=$(setting ETCD_CLUSTER_SIZE settings)
    # Another machine may have created it already.
    if [ ! -d "$backup" ] && { [ "$size" = 1 ] || [ "$(mount_point "$backup")" != / ]; }; then
        install -d -o quorate -m 700 "$backup"
    fi
    runuser -u quorate -- test -d "$backup" -a -w "$backup" ||
        fail "the user quorate cannot write to $backup, which all members must share. Mount the" \
            'shared storage first. If that is done, or if this machine exports it, run:' \
            "mkdir -p $backup && chown quorate $backup"
    install -d -m 755 /etc/systemd/system/quorate.service.d
    # With the dash, the server also starts while the directory is missing.
    printf '[Service]\nReadWritePaths=-%s\n' "$backup" |
        install -m 644 /dev/stdin /etc/systemd/system/quorate.service.d/init.conf
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
    ;;
esac

install -d -m 755 /etc/quorate
for file in $files; do
    install_file "$file"
done
# Clients on this machine need it.
chmod 644 /etc/quorate/ca.crt

# Last, because the settings mark the member as installed. They override the lines above them.
{ cat /etc/default/quorate; echo; cat settings; } > /etc/default/quorate.new
sync /etc/default/quorate.new
mv -f /etc/default/quorate.new /etc/default/quorate
echo "$name: installed. Start it with: systemctl enable --now quorate"
