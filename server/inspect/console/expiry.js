// The editor's field Expires, and the write that it selects.

import { call } from "./api.js";
import { exists, expiryText, hasLeaseOrTtl, swap } from "./row.js";
import { CallError } from "./transport.js";
import { html, useState } from "./vendor/preact.js";

/** @typedef {import("./row.js").Row} Row */

/**
 * The values of the fields.
 *
 * @typedef {object} Choice
 * @property {"kept" | "never" | "time" | "lease"} expiry
 * @property {string} [seconds]
 * @property {string} [lease]
 */

/**
 * `row`: the key that a save overwrites, if it is not a new one. `base`: the key when the edit
 * began.
 *
 * @param {{ row?: Row, base?: Row }} props
 */
export function ExpiryFields({ row, base }) {
  const [chosen, setChosen] = useState("kept");
  const canKeep = row !== undefined && exists(row);
  // A key that has expired must not come back as a permanent one by default.
  const mustChoose = !canKeep && base !== undefined && hasLeaseOrTtl(base);
  let expiry = chosen;
  if (chosen === "kept" && !canKeep) expiry = mustChoose ? "" : "never";
  const offersNever = !canKeep || hasLeaseOrTtl(row) || expiry === "never";
  /** @param {{ target: HTMLSelectElement }} event */
  const onChange = ({ target }) => setChosen(target.value);
  return html`
    <label class="field">Expires
      <select name="expiry" value=${expiry} onChange=${onChange} required>
        ${mustChoose && html`<option value="" disabled>Choose…</option>`}
        ${canKeep && html`<option value="kept">${expiryText(row)} (unchanged)</option>`}
        ${offersNever && html`<option value="never">never</option>`}
        <option value="time">after a TTL</option>
        <option value="lease">${row?.lease ? "with another lease" : "with an existing lease"}</option>
      </select>
    </label>
    ${expiry === "time" && html`
      <label class="field">TTL (seconds)<input name="seconds" type="number" min="1" defaultValue="3600" required /></label>`}
    ${expiry === "lease" && html`
      <label class="field">Lease ID
        <input name="lease" pattern="(?!0+$)[0-9a-fA-F]{1,16}" title="Lease ID in hexadecimal" required />
      </label>`}`;
}

/**
 * As `swap`, with the expiry that the user has chosen.
 *
 * @param {string} name
 * @param {string} value
 * @param {string} revision
 * @param {Choice} choice
 */
export async function swapWithExpiry(name, value, revision, { expiry, seconds, lease }) {
  if (expiry === "kept") return swap(name, value, revision);
  if (expiry === "never") return swap(name, value, revision, "0");
  if (expiry === "time") return swapWithNewLease(name, value, revision, seconds);
  try {
    return await swap(name, value, revision, BigInt.asIntN(64, BigInt(`0x${lease}`)).toString());
  } catch (error) {
    if (!(error instanceof CallError) || error.status !== 404) throw error;
    throw new Error(`Not saved: lease ${lease} has expired, was revoked, or never existed.`, { cause: error });
  }
}

/**
 * Revokes the lease again if the key has certainly not been written.
 *
 * @param {string} name
 * @param {string} value
 * @param {string} revision
 * @param {string | undefined} seconds
 */
async function swapWithNewLease(name, value, revision, seconds) {
  const { ID } = await call("/v3/lease/grant", { TTL: seconds });
  // If this fails, the empty lease expires by itself.
  const revoke = () => Promise.allSettled([call("/v3/lease/revoke", { ID })]);
  try {
    const conflict = await swap(name, value, revision, ID);
    if (conflict) await revoke();
    return conflict;
  } catch (error) {
    if (error instanceof CallError && error.isDenied) await revoke();
    throw error;
  }
}
