// Revokes a lease, after naming the keys that this deletes.

import { call } from "./api.js";
import { fromBase64, toBase64 } from "./bytes.js";
import { id, plural } from "./format.js";
import { confirmBypass, hasObject } from "./kubernetes.js";
import { confirm, say } from "./parts.js";
import { Bytes } from "./text.js";
import { html } from "./vendor/preact.js";

/** Keys whose values are read before a lease is revoked. */
const MAX_CHECKED_KEYS = 20;
/** The lease's page lists the rest. */
const MAX_LISTED_KEYS = 1000;

/**
 * All keys of a lease; `null` if it has ended.
 *
 * @param {string} lease
 * @param {AbortSignal} [signal]
 * @returns {Promise<string[] | null>}
 */
export async function attachedKeys(lease, signal) {
  const { TTL = 0, keys = [] } = await call("/v3/lease/timetolive", { ID: lease, keys: true }, signal);
  return Number(TTL) < 0 ? null : keys.map((key) => fromBase64(key));
}

/** @param {string} key */
const isLikelyObject = (key) => Number(key.startsWith("/registry/"));

/**
 * Whether one of the keys has an object of Kubernetes. Its default prefix is checked first.
 *
 * @param {string[]} keys
 */
async function hasObjectAt(keys) {
  for (const key of keys.toSorted((a, b) => isLikelyObject(b) - isLikelyObject(a)).slice(0, MAX_CHECKED_KEYS)) {
    const { kvs = [] } = await call("/v3/kv/range", { key: toBase64(key) });
    if (await hasObject(key, ...kvs.map(({ value }) => fromBase64(value)))) return true;
  }
  return false;
}

/** @param {{ keys: string[], newKeys: string[] }} props */
function DeletedKeys({ keys, newKeys }) {
  if (!keys.length) return html`<p>No keys are attached.</p>`;
  const listedKeys = [...new Set([...newKeys, ...keys])].slice(0, MAX_LISTED_KEYS);
  const unlistedCount = keys.length - listedKeys.length;
  return html`
    ${newKeys.length > 0 && html`<p class="notice">Not revoked yet: the lease has ${plural(newKeys.length, "new key")}, listed first.</p>`}
    <p>This immediately deletes ${plural(keys.length, "key")}:</p>
    <ul class="key-list key" aria-label="Keys to delete" tabindex="0">
      ${listedKeys.map((key) => html`<li><${Bytes} bytes=${key} /></li>`)}
    </ul>
    ${unlistedCount > 0 && html`<p>The lease's page also lists the other ${plural(unlistedCount, "key")}.</p>`}`;
}

/**
 * Asks again if the lease gets further keys while the dialog is open. The API has no conditional
 * revocation, so a key can still be attached between the last two calls.
 *
 * @param {string} lease
 */
export async function revoke(lease) {
  /** @type {Set<string> | null} */
  let confirmedKeys = null;
  for (;;) {
    const keys = await attachedKeys(lease);
    if (!keys) return say("The lease has already ended.");
    /** @type {string[]} */
    const newKeys = confirmedKeys ? [...new Set(keys).difference(confirmedKeys)] : [];
    if (confirmedKeys && !newKeys.length) break;
    const text = html`<${DeletedKeys} keys=${keys} newKeys=${newKeys} />`;
    const answer = (await hasObjectAt(keys)) ? confirmBypass("revoke", null, text) : confirm(`Revoke lease ${id(lease)}?`, text, "Revoke");
    if (!(await answer)) return undefined;
    confirmedKeys = new Set(keys);
  }
  await call("/v3/lease/revoke", { ID: lease });
  return say("Revoked.");
}
