// Reads one key with its expiry, and writes it by compare-and-swap.

import { call } from "./api.js";
import { fromBase64, toBase64 } from "./bytes.js";
import { date, id } from "./format.js";

/**
 * @typedef {object} Row
 * @property {string} value
 * @property {string} mod_revision "0" if the key does not exist.
 * @property {string} [create_revision]
 * @property {string} [lease]
 * @property {number} [ttlEndsAt] The end of its v2 TTL, in milliseconds.
 * @property {boolean} [expiresWithDirectory] It has no v2 TTL, but a directory above it has.
 */

/** @typedef {import("./api-types.js").components["schemas"]["mvccpb.KeyValue"]} KeyValue */

/**
 * Adds what the v3 API does not show: a v2 TTL.
 *
 * @param {KeyValue} found
 * @param {string | undefined} revision At which it was read.
 * @param {AbortSignal} [signal]
 * @returns {Promise<Row>}
 */
async function rowOf(found, revision, signal) {
  const request = { range: { key: found.key, serializable: true }, at: { revision }, with_expiring_keys: true };
  const { expirations = [] } = await call("/v3/inspect/range-at", request, signal);
  const ttlEndsAt = Number(expirations[0] ?? 0);
  return {
    ...found,
    mod_revision: found.mod_revision ?? "0",
    value: fromBase64(found.value),
    ttlEndsAt,
    expiresWithDirectory: expirations.length > 0 && !ttlEndsAt,
  };
}

/**
 * Returns `null` if the key does not exist.
 *
 * @param {string} name
 * @param {AbortSignal} [signal]
 */
export async function readRow(name, signal) {
  const { header, kvs } = await call("/v3/kv/range", { key: toBase64(name), serializable: true }, signal);
  return kvs ? rowOf(kvs[0], header?.revision, signal) : null;
}

/**
 * Writes a key unless it was changed after `revision`; "0": it must not exist. Returns the row that
 * was there instead.
 *
 * @param {string} name
 * @param {string} value
 * @param {string} revision
 * @param {string} [lease] "0": the key never expires. By default, it keeps its lease or v2 TTL.
 * @returns {Promise<Row | null>}
 */
export async function swap(name, value, revision, lease) {
  const key = toBase64(name);
  const keepsExpiry = lease === undefined && revision !== "0";
  const { header, succeeded, responses } = await call("/v3/kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: revision }],
    success: [{ request_put: { key, value: toBase64(value), lease, ignore_lease: keepsExpiry } }],
    failure: [{ request_range: { key } }],
  });
  if (succeeded) return null;
  const found = responses?.[0].response_range?.kvs?.[0];
  return found ? rowOf(found, header?.revision) : { mod_revision: "0", value: "" };
}

/** @param {Row} row */
export const exists = (row) => row.mod_revision !== "0";

/** @param {Row} row */
export const hasLeaseOrTtl = (row) => Boolean(row.lease || row.ttlEndsAt);

/** @param {Row} row */
export const expires = (row) => hasLeaseOrTtl(row) || Boolean(row.expiresWithDirectory);

/**
 * Continues the sentence "The key expires".
 *
 * @param {Row} row
 */
export function expiryText({ lease, ttlEndsAt, expiresWithDirectory }) {
  if (ttlEndsAt) return `with its v2 TTL, at ${date(ttlEndsAt)}`;
  const causes = [];
  if (lease) causes.push(`with lease ${id(lease)}`);
  if (expiresWithDirectory) causes.push("with its v2 directory");
  return causes.join(" or ") || "never";
}
