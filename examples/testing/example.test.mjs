// Tests that use the fixture in etcd.mjs.
//
//     npm install etcd3@1.1.2    # tested on Node.js 26
//     node --test

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Etcd3 } from "etcd3";
import { startEtcd } from "./etcd.mjs";

async function connect(t) {
  const etcd = new Etcd3({ hosts: await startEtcd(t) });
  t.after(() => etcd.close());
  return etcd;
}

for (const owner of ["alice", "bob"]) {
  test(`each test starts empty: ${owner}`, async (t) => {
    const etcd = await connect(t);
    assert.equal(await etcd.get("/owner"), null);
    await etcd.put("/owner").value(owner);
    assert.equal(await etcd.get("/owner"), owner);
  });
}

test("a watcher sees a write", async (t) => {
  const etcd = await connect(t);
  const watcher = await etcd.watch().key("/color").create();
  const event = once(watcher, "put");
  await etcd.put("/color").value("red");
  const [kv] = await event;
  assert.equal(kv.value.toString(), "red");
  await watcher.cancel();
});
