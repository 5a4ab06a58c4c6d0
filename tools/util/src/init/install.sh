#!/bin/sh
# Installs this folder for quorate.service. Run it as root, after installing the package.
#
# On a machine of this cluster, it replaces the certificate, and applies what has changed in the
# folder since the last run. The old files are kept, and an interrupted run can be repeated. It
# never touches the data directory.
set -eu
umask 077
cd "$(dirname "$0")"
# systemd also finds quorate there, and sudo may not.
PATH=$PATH:/usr/local/bin

# The folder's settings at the last run. Edits of /etc/default/quorate since then are kept.
last_settings=/etc/quorate/.settings

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

# Prints the variables of a file as systemd reads them: one quoted assignment on each line.
read_settings() {
    quorate util variables print "$1" ||
        fail "cannot read $1. If quorate lacks this command, upgrade its package first"
}

# Prints the value of a variable in the output of read_settings.
setting() {
    eval "printf %s $(printf '%s\n' "$2" | sed -n "s/^$1=//p")''"
}

# Prints the mount point of a path, which need not exist.
mount_point() {
    path=$1
    while [ ! -e "$path" ]; do path=$(dirname "$path"); done
    findmnt --noheadings --first-only --output TARGET --target "$path"
}

variables() {
    printf '%s\n' "$settings" | cut -d = -f 1
}

# Succeeds if this folder and the given settings have different values for a variable.
differs() {
    [ "$(setting "$1" "$settings")" != "$(setting "$1" "$2")" ]
}

# Succeeds if the machine has another version of a file of this folder.
has_other() {
    [ -e "/etc/quorate/$1" ] && ! cmp -s "$1" "/etc/quorate/$1"
}

# Names what this folder has and the installed member lacks. It never prints a value.
report_differences() {
    for file in join-secret root-password backup.key; do
        ! has_other "$file" ||
            echo "warning: /etc/quorate/$file differs from this folder's. To replace it, keep a" \
                "copy, run 'install -o quorate -m 400 $PWD/$file /etc/quorate', and restart quorate"
    done
    installed=$(read_settings /etc/default/quorate)
    for variable in $(variables); do
        ! differs "$variable" "$installed" ||
            echo "warning: $variable in /etc/default/quorate differs from this folder's settings." \
                'To change it, edit that file, and restart quorate'
    done
}

install_file() {
    install -o quorate -m 400 "$1" "/etc/quorate/$1.new"
    sync "/etc/quorate/$1.new"
    mv -f "/etc/quorate/$1.new" "/etc/quorate/$1"
}

refuse_other_cluster() {
    fail "/etc/quorate/$1 differs from this folder's. Check that this machine is $name, and that" \
        'this is the right cluster. To give the machine a new role, stop its server, and move' \
        '/etc/quorate and /etc/default/quorate elsewhere'
}

# Succeeds if this folder's cluster still has a machine at the installed address, and this machine
# does not have the folder's address.
is_other_member() {
    setting ETCD_JOIN "$settings" | tr , '\n' | sed 's/:[0-9]*$//' | tr -d '[]' |
        grep -qxF "$installed_name" && ! hostname -I | tr ' ' '\n' | grep -qxF "$name"
}

prepare_backup_directory() {
    case $backup/ in
    /home/* | /root/* | /tmp/* | /var/tmp/*)
        fail "quorate.service cannot access $backup. Run quorate init again with another" \
            '--backup-to, for example a directory below /mnt or /srv'
        ;;
    /?*) ;;
    *) return ;;
    esac
    size=$(setting ETCD_CLUSTER_SIZE "$settings")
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
}

# Copies the files that may be replaced to a new directory, $old.
keep_old_files() {
    number=1
    while [ -e "/etc/quorate/old-$number" ]; do number=$((number + 1)); done
    old=/etc/quorate/old-$number
    mkdir "$old"
    cp -p /etc/default/quorate "$old/settings"
    for file in member.crt member.key backup.key; do
        [ ! -e "/etc/quorate/$file" ] || cp -p "/etc/quorate/$file" "$old"
    done
    sync "$old"/* "$old"
}

# Replaces /etc/default/quorate by its new version, which marks the folder as installed.
commit_settings() {
    sync /etc/default/quorate.new
    mv -f /etc/default/quorate.new /etc/default/quorate
    cp settings "$last_settings"
}

update_member() {
    [ -e "$last_settings" ] || cp /etc/default/quorate "$last_settings"
    last=$(read_settings "$last_settings")
    changed=
    for variable in $(variables); do
        if differs "$variable" "$last" && differs "$variable" "$installed"; then
            changed="$changed $variable"
        fi
    done
    if [ -z "$changed" ]; then
        install_file member.key
        install_file member.crt
        cp settings "$last_settings"
        echo "$name: replaced the certificate, and kept the settings and secrets. No restart is needed"
        return
    fi
    case "$changed " in
    *' ETCD_BACKUP_TO '*)
        prepare_backup_directory
        keep_old_files
        # A key is replaced only together with its location.
        install_file backup.key
        ;;
    *) keep_old_files ;;
    esac
    install_file member.key
    install_file member.crt
    cp /etc/default/quorate /etc/default/quorate.new
    # shellcheck disable=SC2086
    quorate util variables copy settings /etc/default/quorate.new $changed
    commit_settings
    echo "$name: changed$changed. The old files are in $old. Run: systemctl restart quorate"
}

install_member() {
    for file in join-secret root-password backup.key; do
        ! has_other "$file" || refuse_other_cluster "$file"
    done
    prepare_backup_directory
    install -d -m 755 /etc/quorate
    ! has_other member.key || keep_old_files
    for file in ca.crt member.crt member.key join-secret root-password backup.key; do
        install_file "$file"
    done
    # Clients on this machine need it.
    chmod 644 /etc/quorate/ca.crt
    # The settings override the lines above them.
    cat /etc/default/quorate > /etc/default/quorate.new
    quorate util variables copy settings /etc/default/quorate.new
    commit_settings
    [ ! -e /var/lib/quorate/identity ] ||
        echo 'note: /var/lib/quorate has data, which the server will use. If you know that it is' \
            "not this cluster's, run: quorate util move-aside --data-dir=/var/lib/quorate" >&2
    echo "$name: installed. Start it with: systemctl enable --now quorate"
}

[ "$(id -u)" = 0 ] || fail 'run this as root'
id quorate > /dev/null 2>&1 || fail 'there is no user quorate: install the package first'
settings=$(read_settings settings)
name=$(setting ETCD_NAME "$settings")
backup=$(setting ETCD_BACKUP_TO "$settings")
mkdir -p /etc/default
touch /etc/default/quorate
installed=$(read_settings /etc/default/quorate)
installed_name=$(setting ETCD_NAME "$installed")

! has_other ca.crt || refuse_other_cluster ca.crt
if [ ! -e /etc/quorate/ca.crt ] || [ -z "$(setting ETCD_JOIN "$installed")" ]; then
    install_member
    exit
fi
# Several clusters may share a CA. Their join secrets differ.
if has_other join-secret; then
    [ "$installed_name" = "$name" ] || refuse_other_cluster join-secret
    install_file member.key
    install_file member.crt
    echo "$name: replaced only the certificate, because the machine has another join secret"
elif [ "$installed_name" != "$name" ] && is_other_member; then
    fail "this machine is $installed_name, and this folder is for $name. Install the folder" \
        "$installed_name here. If the address has changed, first run:" \
        "quorate init --hosts $installed_name=$name"
else
    update_member
fi
report_differences >&2
