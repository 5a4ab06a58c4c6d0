// A fixture for Node's test runner that gives a test an empty etcd. Copy this file next to your
// tests. It needs `quorate` in PATH, and works with any client library.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

// Starts a server that stops after the test `t`. Returns its URL, such as http://127.0.0.1:41237.
export async function startEtcd(t) {
  const server = spawn("quorate", ["test-server"], { stdio: ["ignore", "pipe", "inherit"] });
  await once(server, "spawn");
  t.after(() => server.kill());
  for await (const url of createInterface({ input: server.stdout })) return url;
  throw new Error("quorate test-server did not start: see its error above");
}
