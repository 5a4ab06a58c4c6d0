#!/usr/bin/env bash
# rclone 1.73.3, `rclone serve s3`: two uploads of the same object, both with `If-None-Match: *`, as
# programs do to elect an owner. Expected: the second one fails, with 412 as in S3, or with 501 if
# conditions are not supported. Actual: both succeed, and the second one replaces the object.
source "$(dirname "$0")/etcd.bash"
micromamba create -q -y -p "$folder/rclone" -c conda-forge rclone=1.73.3 >"$folder/install.log" 2>&1 || { cat "$folder/install.log"; exit 2; }
mkdir -p "$folder/data/bucket"
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
"$folder/rclone/bin/rclone" serve s3 "$folder/data" --addr "127.0.0.1:$port" >"$folder/rclone.log" 2>&1 &
server=$!
url=http://127.0.0.1:$port/bucket
curl -s -o /dev/null --noproxy '*' --retry 30 --retry-delay 1 --retry-connrefused "$url"
create() { curl -s -o /dev/null -w '%{http_code}' --noproxy '*' -X PUT -H 'If-None-Match: *' --data-binary "$1" "$url/owner"; }

expect 'first upload' 200 "$(create first)"
expect 'second upload' 200 "$(create second)"
expect 'content' second "$(curl -s --noproxy '*' "$url/owner")"
