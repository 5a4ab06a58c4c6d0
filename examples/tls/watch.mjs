// Watches /app/ with TLS and a login, and misses no change. See docs/guide/clients.md.
//
// Tested with etcd3 1.1.2. Its automatic reconnection can skip changes or reuse an expired token,
// so this program creates a new client and watcher instead.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";
import { Etcd3 } from "etcd3";

// grpc-js 1.14 sends the host as the TLS server name, which Node.js 26 refuses for an IP address.
// Without that name, Node.js still verifies the certificate for the address. etcd3's login ignores
// grpcOptions, so no option can do this. If your hosts are DNS names, you don't need it.
const connectTls = tls.connect;
tls.connect = (...args) => {
  if (isIP(args[0].servername)) args[0] = { ...args[0], servername: undefined };
  return connectTls(...args);
};

const prefix = "/app/";

const connect = () => new Etcd3({
  hosts: ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"],
  credentials: { rootCertificate: readFileSync("ca.crt") },
  auth: { username: "ann", password: "pass" },
  // Detect dead members.
  grpcOptions: { "grpc.keepalive_time_ms": 10_000, "grpc.keepalive_timeout_ms": 5_000 },
  defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + 5_000 }),
});

// Prints the keys and returns the next revision.
async function load(client) {
  const { header, kvs } = await client.getAll().prefix(prefix).exec();
  for (const { key, value } of kvs) console.log(`${key} = ${value}`);
  return Number(header.revision) + 1;
}

let client = connect();
await client.put("/app/color").value("red");
const swap = await client
  .if("/app/color", "Value", "==", "red")
  .then(client.put("/app/color").value("green"))
  .commit();
console.log("changed from red to green:", swap.succeeded);

for (let next; ; await setTimeout(1000)) {
  try {
    next ??= await load(client);
    const watcher = client.watch().prefix(prefix).startRevision(next).watcher();
    watcher.on("data", ({ events }) => {
      for (const { type, kv } of events) {
        console.log(`${type} ${kv.key} ${kv.value}`);
        next = Number(kv.mod_revision) + 1;
      }
    });
    // Fails if the server cancels the watch, for example because the revision was compacted.
    await once(watcher, "disconnected");
    await watcher.cancel();
  } catch (error) {
    console.error(error.message);
    next = undefined;
  }
  client.close();
  client = connect();
}
