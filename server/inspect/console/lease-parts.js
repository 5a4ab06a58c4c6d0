// What the pages Leases and Locks show of a lease.

import { fromText } from "./bytes.js";
import { id } from "./format.js";
import { Bytes } from "./text.js";
import { html } from "./vendor/preact.js";

/**
 * @typedef {import("./api-types.js").components["schemas"]["quorate.LeaseDetails"]} LeaseDetails
 */

/**
 * The id that a user has typed or pasted, as the API takes it; `null` if it is none. Programs print
 * ids in hexadecimal, with or without leading zeros, and negative ones with or without a sign.
 *
 * @param {string} text
 */
export function parseLeaseId(text) {
  const match = /^(-?)(?:0x)?0*([1-9a-f][\da-f]{0,15})$/i.exec(text);
  if (!match) return null;
  const magnitude = BigInt(`0x${match[2]}`);
  return String(BigInt.asIntN(64, match[1] ? -magnitude : magnitude));
}

/** @param {{ lease: LeaseDetails }} props */
export const LeaseLink = ({ lease }) => html`<a class="key lease-id" href="#/leases/${id(lease.id)}">${id(lease.id)}</a>`;

const UNKNOWN = "Only the member that granted a lease knows its client, until it restarts. Only root sees the clients of other users.";

/**
 * The user and the address that have granted a lease. `user` is shown if those are unknown.
 *
 * @param {{ lease: LeaseDetails, user?: string }} props
 */
export function LeaseClient({ lease: { grant }, user }) {
  const name = grant?.user || user;
  const shownName = name && html`<${Bytes} bytes=${fromText(name)} />`;
  if (!grant) return shownName || html`<span class="quiet" title=${UNKNOWN}>unknown</span>`;
  return html`${shownName}${name && " at "}<span class="key">${grant.address || "Unix socket"}</span>`;
}
