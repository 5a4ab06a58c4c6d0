#!/usr/bin/env bash
# etcd3 1.1.2 (npm) watches a key of etcd 3.4.23 as a user. It is disconnected until its login has
# expired. Then the key is changed. Expected: the watcher logs in again, and returns the event.
# Actual: it reconnects with the old token, the server ends the stream, and no event arrives within
# a minute.
source "$(dirname "$0")/etcd.bash"
start_etcd --auth-token-ttl 2
mapfile -d '' command <"/proc/$server/cmdline"
etcdctl user add root:secret >/dev/null
etcdctl user grant-role root root >/dev/null
etcdctl auth enable >/dev/null

cd "$folder"
npm install --silent --no-audit --no-fund etcd3@1.1.2
cat >watch.js <<'END'
const { Etcd3 } = require("etcd3");
const client = new Etcd3({ hosts: process.argv[2], auth: { username: "root", password: "secret" } });
(async () => {
  const watcher = await client.watch().key("key").create();
  watcher.on("put", ({ value }) => console.log(String(value)));
  watcher.on("disconnected", error => console.log(error.message));
  console.log("watching");
})();
END
node watch.js "$etcd" >seen 2>&1 &
client=$!
until grep -q watching seen; do sleep 0.1; done
kill -STOP "$client"
kill "$server" && wait "$server" || true
"${command[@]}" >>etcd.log 2>&1 &
server=$!
until curl -sf "$etcd/health" | grep -q true; do sleep 0.1; done
sleep 5
kill -CONT "$client"
etcdctl --user root:secret put key changed >/dev/null
for _ in $(seq 600); do grep -q changed seen && break; sleep 0.1; done
kill "$client"
expect 'last output' 'The etcd watch stream was unexpectedly ended' "$(tail -n 1 seen)"
