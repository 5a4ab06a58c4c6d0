#!/usr/bin/env bash
# etcd3 1.1.2 (npm) watches a key of etcd 3.4.23 from a past revision. The server is killed and
# restarted while it sends the 30 events. Expected: the watcher reconnects, and returns all 30
# events.
# Actual: it continues from the revision that the store had when the watch began, so most events are
# missing.
source "$(dirname "$0")/etcd.bash"
start_etcd
mapfile -d '' command <"/proc/$server/cmdline"

cd "$folder"
npm install --silent --no-audit --no-fund etcd3@1.1.2
cat >watch.js <<'END'
const { Etcd3 } = require("etcd3");
const [, , hosts, server] = process.argv;
(async () => {
  const client = new Etcd3({ hosts });
  for (let at = 0; at < 30; at += 1) await client.put("key").value("x".repeat(1_000_000));
  const watcher = await client.watch().key("key").startRevision(2).create();
  const seen = new Set();
  watcher.on("put", ({ mod_revision }) => seen.add(mod_revision));
  process.kill(server, "SIGKILL");
  await new Promise(done => watcher.once("connected", done));
  await client.put("key").value("last");
  while (!seen.has("32")) await new Promise(done => setTimeout(done, 100));
  console.log(seen.size === 31 ? "all" : "not all");
  process.exit(0);
})();
END
timeout 60 node watch.js "$etcd" "$server" >seen &
client=$!
wait "$server" 2>/dev/null || true
"${command[@]}" >>etcd.log 2>&1 &
server=$!
wait "$client" || true
expect 'events after the restart' 'not all' "$(cat seen)"
