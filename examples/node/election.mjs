// Leader election: one process writes the plan, and the others stand by.
//
//     npm install etcd3@1.1.2    # tested on Node.js 26
//     node election.mjs          # in two terminals, while `quorate demo` runs
//
// Press k in the demo: the same process keeps leading, with the same token. Stop it or suspend it
// (Ctrl-Z), and another takes over after about ten seconds.
//
// Avoid `etcd.election()`, which can tell a candidate that has resigned that it is elected.

import { setTimeout as sleep } from "node:timers/promises";
import { Etcd3 } from "etcd3";

const ELECTION = "/examples/election/";
const NAME = String(process.pid);
const TTL = 10; // seconds

const etcd = new Etcd3({
  hosts: ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"],
  defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + 3_000 }),
  // Detect dead machines.
  grpcOptions: { "grpc.keepalive_time_ms": 10_000, "grpc.keepalive_timeout_ms": 3_000 },
});

// Retries until the lease is lost. A failed request may have run: it must be safe to repeat.
async function retry(lease, request) {
  for (; ; await sleep(100)) {
    try {
      return await request();
    } catch (error) {
      if (lease.revoked()) throw error;
    }
  }
}

// Waits until our key is the oldest. Returns it and its fencing token.
async function acquire(lease) {
  const id = await lease.grant();
  const key = ELECTION + BigInt(id).toString(16);
  await retry(lease, () => etcd.put(key).value(NAME).lease(id).exec());
  for (; ; await sleep(250)) {
    const queue = etcd.getAll().prefix(ELECTION).sort("Create", "Ascend");
    const { kvs } = await retry(lease, () => queue.exec());
    const position = kvs.findIndex((kv) => kv.key.toString() === key);
    if (position === 0) return { key, token: kvs[0].create_revision };
    if (position < 0) throw new Error(`${NAME} lost its place in the queue`);
  }
}

// Writes only if our key still exists. Returns whether it did.
async function guardedPut(lease, { key, token }, target, value) {
  const put = etcd.put(target).value(value);
  const txn = () => etcd.if(key, "Create", "==", token).then(put).commit();
  return (await retry(lease, txn)).succeeded;
}

async function campaign(lease) {
  console.log(`${NAME} stands by`);
  const leadership = await acquire(lease);
  for (;;) {
    await sleep(1000); // Your work.
    // We may have been paused and replaced meanwhile. Only the guard can tell.
    if (!(await guardedPut(lease, leadership, "/examples/plan", `${NAME} ${leadership.token}`))) {
      throw new Error(`${NAME} lost the leadership`);
    }
    console.log(`${NAME} leads with token ${leadership.token}: wrote the plan`);
  }
}

for (;;) {
  // Renews itself. Do not rely on its "lost" event, which can be a whole TTL late.
  const lease = etcd.lease(TTL);
  try {
    await campaign(lease);
  } catch (error) {
    console.error(error.message);
    await sleep(1000);
  }
  // Deletes our key. If this fails, the lease expires.
  await lease.revoke().catch(() => {});
}
