#!/usr/bin/env bash
# Expected: after `chattr +C`, btrfs overwrites a block in place, so an overwrite of 4 KiB with
# fdatasync costs about 4 KiB on the device, as on ext4.
# Actual: it still costs over ten times as much, because every fdatasync commits btrfs's log tree.
# Seen on Linux 7.3, with the defaults of mkfs.btrfs 6.2. Needs root, loop devices and btrfs-progs.
set -eu
dir=$(mktemp -d)
trap 'umount -q "$dir/volume" || true; rm -rf "$dir"' EXIT
mkdir "$dir/volume"

# Prints the bytes written to the device for each overwrite. Arguments: the file system, and the
# attribute of the file, if any.
measure() {
    rm -f "$dir/image"
    truncate -s 400M "$dir/image"
    "mkfs.$1" -q "$dir/image" > /dev/null
    mount -o loop "$dir/image" "$dir/volume"
    touch "$dir/volume/file"
    if [ $# -gt 1 ]; then chattr "$2" "$dir/volume/file"; fi
    python3 - "$dir/volume/file" "$(findmnt -no SOURCE "$dir/volume")" <<'END'
import os, sys
def written():
    with open(f"/sys/block/{os.path.basename(sys.argv[2])}/stat") as stat:
        return int(stat.read().split()[6]) * 512
file = os.open(sys.argv[1], os.O_RDWR)
os.pwrite(file, bytes(4 << 20), 0)
os.fsync(file)
before = written()
for block in range(500):
    os.pwrite(file, b"x" * 4096, block * 4096)
    os.fdatasync(file)
print((written() - before) // 500)
END
    umount "$dir/volume"
}

ext4=$(measure ext4)
default=$(measure btrfs)
in_place=$(measure btrfs +C)
echo "bytes for each overwrite: ext4 $ext4, btrfs $default, btrfs with +C $in_place"
[ "$in_place" -gt $((10 * ext4)) ]
