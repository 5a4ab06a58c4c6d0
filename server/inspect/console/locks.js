// The page Locks: locks and elections, who holds them and who waits.

import { call } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { duration, id, plural } from "./format.js";
import { LeaseClient } from "./lease-parts.js";
import { attempt, confirm, Failure, Heading, KeyLink, keyLink, mayWrite, say, Table, Time } from "./parts.js";
import { useLive } from "./state.js";
import { Bytes, Excerpt, plain } from "./text.js";
import { html, useState } from "./vendor/preact.js";

const EVERY = 5;
const PAGE = 1000;
/** The member lists no more. */
const MAX_LOCKS = 10_000;

/** Who a holder or a waiter is: its client, its value, and its lease. */
function Contender({ contender: { key, create_revision: created, details = {}, lease, user } }) {
  const isKnown = lease.grant || user;
  // An election's leader can rewrite its key, and the time is that of the last write.
  const since = details.revision === created && details.written_at;
  return html`
    <div class="contender">
      ${isKnown && html`<div><${LeaseClient} lease=${lease} user=${user} /></div>`}
      ${details.excerpt && html`<a href=${keyLink(fromBase64(key))}><${Excerpt} details=${details} /></a>`}
      <small class="quiet">
        <a href="#/leases/${id(lease.id)}">lease ${id(lease.id)}</a>, ${lease.ttl_s ? `${duration((lease.left_ms ?? 0) / 1000)} left` : "ended"}
        ${since && html`, requested <${Time} ms=${since} />`}
      </small>
    </div>`;
}

function Holder({ lock: { holder, blocking_key: blockingKey } }) {
  if (holder) return html`<${Contender} contender=${holder} />`;
  return html`
    <div class="contender">
      <div><b>Nobody.</b> Blocked by <${KeyLink} bytes=${fromBase64(blockingKey)} /></div>
      <small class="quiet">A lock waits for every older key under its name. This key is not part of this lock.</small>
    </div>`;
}

function Queue({ lock: { name, waiters = [], waiter_count: count = 0 } }) {
  if (!Number(count)) return html`<span class="quiet">none</span>`;
  return html`
    <ol class="queue" aria-label="Queue of ${plain(fromBase64(name))}">
      ${waiters.map((waiter) => html`<li key=${waiter.key}><${Contender} contender=${waiter} /></li>`)}
    </ol>
    ${count > waiters.length && html`<p class="quiet">and ${plural(count - waiters.length, "more waiter")}</p>`}`;
}

async function release({ name, holder, waiters: [next] = [] }) {
  const { key, create_revision: created } = holder;
  const text = html`
    <p>This deletes only the holder's key, <span class="key"><${Bytes} bytes=${fromBase64(key)} /></span>.</p>
    <dl class="facts">
      <div><dt>Holder</dt><dd><${Contender} contender=${holder} /></dd></div>
      <div><dt>Next in the queue</dt><dd>${next ? html`<${Contender} contender=${next} />` : "nobody"}</dd></div>
    </dl>
    <p class="notice">Stop the holder first: it may keep running as if it still had the lock.</p>`;
  if (!(await confirm(`Force-release ${plain(fromBase64(name))}?`, text, "Release"))) return;
  const { succeeded } = await call("/v3/kv/txn", {
    compare: [
      { key, target: "CREATE", result: "EQUAL", create_revision: created },
      { key, target: "LEASE", result: "EQUAL", lease: holder.lease.id },
    ],
    success: [{ request_delete_range: { key } }],
  });
  if (!succeeded) throw new Error("the holder has changed, so nothing was deleted.");
  say("Released.");
}

const columns = (reload) => [
  { name: "Name", cell: ({ name }) => html`<span class="key"><${Bytes} bytes=${fromBase64(name)} /></span>` },
  { name: "Holder", kind: "wide", cell: (lock) => html`<${Holder} lock=${lock} />` },
  { name: "Waiting", kind: "wide", cell: (lock) => html`<${Queue} lock=${lock} />` },
  ...(mayWrite ? [{
    name: "",
    cell: (lock) => lock.may_release && html`<button onClick=${() => attempt(() => release(lock).finally(reload))}>Release</button>`,
  }] : []),
];

export function Locks() {
  const [limit, setLimit] = useState(PAGE);
  const { data, error, reload } = useLive((signal) => call("/v3/inspect/locks", { limit }, signal), [limit], EVERY);
  const { locks = [], more } = data ?? {};
  const note = "Each lock is tied to a lease. If the holder stops renewing its lease, the next waiter acquires the lock.";
  return html`
    <${Heading} title="Locks and elections" note=${note} />
    <${Failure} error=${error} />
    ${!data && !error && html`<p class="quiet" role="status">Loading…</p>`}
    ${data && html`
      <${Table} label="Locks and elections" columns=${columns(reload)} rows=${locks} id=${({ name }) => name}
        empty="No active locks or elections." />
      ${more && html`
        <p class="quiet">Showing the first ${plural(locks.length, "lock")}.</p>
        ${limit < MAX_LOCKS && html`<button onClick=${() => setLimit(MAX_LOCKS)}>Show more locks</button>`}`}`}`;
}
