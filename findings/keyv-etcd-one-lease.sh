#!/usr/bin/env bash
# @keyv/etcd 2.1.1 (npm) with its option `ttl`, on etcd 3.4.23.
# Expected: each value expires `ttl` after it was set.
# Actual: the store has one lease for all values, which is granted once and never renewed. When it
# expires, all values are deleted, and every later `set` fails.
source "$(dirname "$0")/etcd.bash"
start_etcd

cd "$folder"
npm install --silent --no-audit --no-fund @keyv/etcd@2.1.1 keyv@5.6.0 etcd3@1.1.2
cat >store.js <<'END'
const { Keyv } = require("keyv");
const { default: KeyvEtcd } = require("@keyv/etcd");
const store = new Keyv({ store: new KeyvEtcd(process.argv[2], { ttl: 2000 }) });
store.on("error", () => {});
(async () => {
  const stored = [await store.set("first", 1)];
  for (let tries = 0; tries < 100 && (await store.get("first")) !== undefined; tries += 1) {
    await new Promise(done => setTimeout(done, 100));
  }
  stored.push(await store.set("second", 2), await store.get("second"));
  console.log(stored.map(String).join(" "));
  process.exit(0);
})();
END
expect 'first value set, second value set, second value' 'true false undefined' "$(timeout 30 node store.js "etcd://${etcd#http://}")"
