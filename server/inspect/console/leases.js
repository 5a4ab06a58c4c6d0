// The page Leases, and the leases that other pages need.

import { call } from "./api.js";
import { fromBase64, toBase64 } from "./bytes.js";
import { duration, id, plural } from "./format.js";
import { confirmBypass, hasObject } from "./kubernetes.js";
import { attempt, Bar, confirm, Failure, Heading, KeyLink, mayWrite, say, Table } from "./parts.js";
import { useLive } from "./state.js";
import { html, useState } from "./vendor/preact.js";

const PAGE = 50;
const MAX_KEYS = 3;
/** Keys whose values are read before a lease is revoked. */
const MAX_CHECKED_KEYS = 20;

/** Returns the time left and the keys of leases, except for those that expired meanwhile. */
export async function details(ids, signal) {
  const found = await Promise.all(ids.map((ID) => call("/v3/lease/timetolive", { ID, keys: true }, signal)));
  return found.filter(({ TTL = 0 }) => Number(TTL) >= 0).map(({ ID, TTL = 0, grantedTTL, keys = [] }) => ({
    lease: ID, left: Number(TTL), granted: Number(grantedTTL), keys: keys.map(fromBase64),
  }));
}

export async function leaseIds(signal) {
  const { leases = [] } = await call("/v3/lease/leases", {}, signal);
  return leases.map(({ ID }) => ID);
}

async function load(only, limit, signal) {
  const all = await leaseIds(signal);
  const wanted = only ? all.filter((lease) => id(lease) === only) : all;
  return { count: all.length, more: wanted.length > limit, leases: await details(wanted.slice(0, limit), signal) };
}

/** Whether one of the keys has an object of Kubernetes. Its default prefix is checked first. */
async function hasObjectAt(keys) {
  const isLikely = (key) => key.startsWith("/registry/");
  for (const key of [...keys].sort((a, b) => isLikely(b) - isLikely(a)).slice(0, MAX_CHECKED_KEYS)) {
    const { kvs = [] } = await call("/v3/kv/range", { key: toBase64(key) });
    if (await hasObject(key, ...kvs.map(({ value }) => fromBase64(value)))) return true;
  }
  return false;
}

async function revoke({ lease }, reload) {
  // The list on the page may be some seconds old.
  const [{ keys = [] } = {}] = await details([lease]);
  const text = keys.length ? `This immediately deletes ${plural(keys.length, "attached key")}.` : "No keys are attached.";
  const isConfirmed = (await hasObjectAt(keys)) ? confirmBypass("revoke") : confirm(`Revoke lease ${id(lease)}?`, text, "Revoke");
  if (!(await isConfirmed)) return;
  await call("/v3/lease/revoke", { ID: lease });
  say("Revoked.");
  reload();
}

const columns = (reload) => [
  { name: "Lease", cell: ({ lease }) => html`<a class="key" href="#/leases/${id(lease)}">${id(lease)}</a>` },
  {
    name: "Time left",
    kind: "wide",
    cell: ({ left, granted }) => html`<${Bar} part=${left / granted} isFull=${false} /> ${duration(left)} of ${duration(granted)}`,
  },
  {
    name: "Keys",
    kind: "wide",
    cell: ({ keys }) => html`
      ${keys.length === 0 && html`<span class="quiet">none</span>`}
      ${keys.slice(0, MAX_KEYS).map((key) => html`<${KeyLink} bytes=${key} /> `)}
      ${keys.length > MAX_KEYS && `and ${plural(keys.length - MAX_KEYS, "more key")}`}`,
  },
  ...(mayWrite ? [{ name: "", cell: (lease) => html`<button onClick=${() => attempt(() => revoke(lease, reload))}>Revoke</button>` }] : []),
];

export function Leases({ rest: only }) {
  const [limit, setLimit] = useState(PAGE);
  const { data, error, reload } = useLive((signal) => load(only, limit, signal), [only, limit], 5);
  const note = data && `${plural(data.count, "lease")}. When a lease expires, its keys are deleted.`;
  return html`
    <${Heading} title=${only ? `Lease ${only}` : "Leases"} note=${note}>${only && html`<a class="button" href="#/leases/">All leases</a>`}<//>
    <${Failure} error=${error} />
    ${data && html`
      <${Table} label="Leases" columns=${columns(reload)} rows=${data.leases} id=${({ lease }) => lease}
        empty=${only ? "This lease has expired or was revoked." : "No leases."} />
      ${data.more && html`<button onClick=${() => setLimit(limit + PAGE)}>Show more leases</button>`}`}`;
}
