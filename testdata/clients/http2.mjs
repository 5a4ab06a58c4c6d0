// Calls the member at the URL in the first argument through Node.js' own HTTP/2 and gzip, which are
// nghttp2 and zlib. Unlike a gRPC library, this client has no timer for its deadlines.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:http2";
import { promisify } from "node:util";
import { gzipSync } from "node:zlib";

const url = process.argv[2];
const session = connect(url, { settings: { headerTableSize: 2048 } });
const changeSettings = promisify(session.settings.bind(session));
// Field 1 is the key of a put and of a range, and the name of a lock.
const key = Buffer.from([10, 1, 107]);

// Returns the status of a gRPC call.
async function call(path, message, metadata = {}) {
  const headers = { ":method": "POST", ":path": path, "content-type": "application/grpc" };
  const stream = session.request({ ...headers, ...metadata });
  const prefix = Buffer.from(["grpc-encoding" in metadata ? 1 : 0, 0, 0, 0, message.length]);
  const received = {};
  stream.on("response", (fields) => Object.assign(received, fields));
  stream.on("trailers", (fields) => Object.assign(received, fields));
  await once(stream.end(Buffer.concat([prefix, message])).resume(), "close");
  return received["grpc-status"];
}

assert.equal(await call("/etcdserverpb.KV/Put", gzipSync(key), { "grpc-encoding": "gzip" }), "0");

for (let round = 0; round < 200; round++) {
  // The settings change while the response is in flight.
  const status = call("/etcdserverpb.KV/Range", key);
  await changeSettings({ headerTableSize: 2000 - 10 * round, initialWindowSize: 100 + round });
  assert.equal(await status, "0");
}

assert.equal(await call("/v3lockpb.Lock/Lock", key), "0");
assert.equal(await call("/v3lockpb.Lock/Lock", key, { "grpc-timeout": "100m" }), "4");
session.close();

const metrics = await fetch(`${url}/metrics`);
assert.equal(metrics.headers.get("content-encoding"), "gzip");
assert.match(await metrics.text(), /^etcd_server_has_leader 1$/m);
