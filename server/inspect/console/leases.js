// The page Leases: all leases that the user may read, or one with all its keys.

import { call } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { duration, id, plural } from "./format.js";
import { LeaseClient, LeaseLink, parseLeaseId } from "./lease-parts.js";
import { Alert, attempt, Bar, Failure, Heading, KeyLink, mayWrite, Table, Time } from "./parts.js";
import { attachedKeys, revoke } from "./revoke.js";
import { useLive } from "./state.js";
import { html, useState } from "./vendor/preact.js";

const EVERY = 5;
const PAGE = 100;
/** The member lists no more. */
const MAX_LEASES = 10_000;
const KEYS_PAGE = 500;

function TimeLeft({ lease: { left_ms: leftMs = 0, ttl_s: ttl } }) {
  if (!ttl) return html`<span class="quiet">ended</span>`;
  return html`<${Bar} part=${leftMs / 1000 / ttl} isFull=${false} /> <span class="time-left">${duration(leftMs / 1000)} of ${duration(ttl)}</span>`;
}

function FirstKeys({ listed: { lease, keys = [], key_count: count = 0 } }) {
  if (!keys.length) return html`<span class="quiet">none</span>`;
  return html`
    ${keys.map((key) => html`<${KeyLink} bytes=${fromBase64(key)} /> `)}
    ${count > keys.length && html`<a href="#/leases/${id(lease.id)}">and ${plural(count - keys.length, "more key")}</a>`}`;
}

function RevokeButton({ listed, reload }) {
  const onClick = () => attempt(() => revoke(listed.lease.id).finally(reload));
  return mayWrite && listed.may_revoke && html`<button onClick=${onClick}>Revoke</button>`;
}

const columns = (reload) => [
  { name: "Lease", cell: ({ lease }) => html`<${LeaseLink} lease=${lease} />` },
  { name: "Granted by", cell: ({ lease }) => html`<${LeaseClient} lease=${lease} />` },
  { name: "Time left", cell: ({ lease }) => html`<${TimeLeft} lease=${lease} />` },
  { name: "Keys", kind: "wide", cell: (listed) => html`<${FirstKeys} listed=${listed} />` },
  ...(mayWrite ? [{ name: "", cell: (listed) => html`<${RevokeButton} listed=${listed} reload=${reload} />` }] : []),
];

function AllLeases() {
  const [limit, setLimit] = useState(PAGE);
  const { data, error, reload } = useLive((signal) => call("/v3/inspect/leases", { limit }, signal), [limit], EVERY);
  const { leases = [], count = 0 } = data ?? {};
  const more = leases.length === limit && limit < MAX_LEASES
    ? html`<button onClick=${() => setLimit(Math.min(2 * limit, MAX_LEASES))}>Show more leases</button>`
    : html`<p class="quiet">Showing the first ${plural(leases.length, "lease")}.</p>`;
  return html`
    <${Heading} title="Leases" note=${data && `${plural(count, "lease")}. When a lease expires, its keys are deleted.`} />
    <${Failure} error=${error} />
    ${!data && !error && html`<p class="quiet" role="status">Loading…</p>`}
    ${data && html`
      <${Table} label="Leases" columns=${columns(reload)} rows=${leases} id=${({ lease }) => lease.id} empty="No leases." />
      ${count > leases.length && more}`}`;
}

async function loadLease(lease, signal) {
  const [{ leases: [listed] = [] }, keys] = await Promise.all([
    call("/v3/inspect/leases", { id: lease }, signal),
    attachedKeys(lease, signal),
  ]);
  return listed && keys ? { listed, keys } : {};
}

const KEY_COLUMNS = [{ name: "Key", kind: "wide", cell: (key) => html`<${KeyLink} bytes=${key} />` }];

function LeaseFacts({ lease, keys }) {
  const [limit, setLimit] = useState(KEYS_PAGE);
  return html`
    <dl class="facts">
      <div><dt>Time left</dt><dd><${TimeLeft} lease=${lease} /></dd></div>
      <div><dt>Granted by</dt><dd><${LeaseClient} lease=${lease} /></dd></div>
      ${lease.grant && html`<div><dt>Granted</dt><dd><${Time} ms=${lease.grant.granted_at} /></dd></div>`}
    </dl>
    <section>
      <h2>${plural(keys.length, "attached key")}</h2>
      <${Table} label="Attached keys" columns=${KEY_COLUMNS} rows=${keys.slice(0, limit)} id=${(key) => key} empty="Nothing is deleted when this lease ends." />
      ${keys.length > limit && html`<button onClick=${() => setLimit(2 * limit)}>Show more keys</button>`}
    </section>`;
}

const ALL_LEASES = html`<a class="button" href="#/leases/">All leases</a>`;

function OneLease({ lease }) {
  const { data, error, reload } = useLive((signal) => loadLease(lease, signal), [lease], EVERY);
  return html`
    <${Heading} title="Lease ${id(lease)}">
      ${data?.listed && html`<${RevokeButton} listed=${data.listed} reload=${reload} />`}
      ${ALL_LEASES}
    <//>
    <${Failure} error=${error} />
    ${!data && !error && html`<p class="quiet" role="status">Loading…</p>`}
    ${data && (data.listed
    ? html`<${LeaseFacts} lease=${data.listed.lease} keys=${data.keys} />`
    : html`<p class="empty">This lease has expired or was revoked.</p>`)}`;
}

export function Leases({ rest }) {
  if (!rest) return html`<${AllLeases} />`;
  const lease = parseLeaseId(rest);
  if (lease) return html`<${OneLease} key=${lease} lease=${lease} />`;
  return html`
    <${Heading} title="Invalid lease ID">${ALL_LEASES}<//>
    <${Alert} text="A lease ID has up to 16 hexadecimal digits, and is not 0." />`;
}
