// The page Locks: locks and elections, who holds them and who waits.
//
// A contender's key is the name, a slash and the id of its lease. The oldest key holds the lock.

import { call } from "./api.js";
import { fromBase64, prefixEnd, toBase64 } from "./bytes.js";
import { duration, id, plural } from "./format.js";
import { details, leaseIds } from "./leases.js";
import { attempt, confirm, Failure, Heading, keyLink, mayWrite, say, Table } from "./parts.js";
import { useLive } from "./state.js";
import { Bytes, plain } from "./text.js";
import { html } from "./vendor/preact.js";

/** The number of leases whose keys are searched for locks. */
const MAX_LEASES = 500;

/** The end of a contender's key. Go formats negative ids with a sign. */
function suffix(lease) {
  const value = BigInt(lease);
  return `/${value < 0n ? "-" : ""}${(value < 0n ? -value : value).toString(16)}`;
}

async function load(signal) {
  const ids = await leaseIds(signal);
  const leases = await details(ids.slice(0, MAX_LEASES), signal);
  const names = new Set(leases.flatMap(({ lease, keys }) =>
    keys.filter((key) => key.endsWith(suffix(lease))).map((key) => key.slice(0, key.lastIndexOf("/") + 1))));
  const left = new Map(leases.map((one) => [one.lease, one.left]));
  const locks = await Promise.all([...names].map(async (name) => {
    const range = {
      key: toBase64(name), range_end: toBase64(prefixEnd(name)), limit: 1,
      sort_target: "CREATE", sort_order: "ASCEND", serializable: true,
    };
    const { kvs = [], count } = await call("/v3/kv/range", range, signal);
    const [holder] = kvs;
    return holder && {
      name: name.slice(0, -1), key: fromBase64(holder.key), created: holder.create_revision, lease: holder.lease,
      value: fromBase64(holder.value), left: left.get(holder.lease), waiting: Number(count) - 1,
    };
  }));
  return { locks: locks.filter(Boolean).sort((a, b) => (a.name < b.name ? -1 : 1)), isPartial: ids.length > MAX_LEASES };
}

async function release({ name, key, created }, reload) {
  const text = "The next waiter will acquire the lock immediately. Stop the current holder first: it may still be running.";
  if (!(await confirm(`Force-release ${plain(name)}?`, text, "Release"))) return;
  const { succeeded } = await call("/v3/kv/txn", {
    compare: [{ key: toBase64(key), target: "CREATE", result: "EQUAL", create_revision: created }],
    success: [{ request_delete_range: { key: toBase64(key) } }],
  });
  if (!succeeded) throw new Error("the lock holder has changed.");
  say("Released.");
  reload();
}

const columns = (reload) => [
  { name: "Name", cell: ({ name, key }) => html`<a class="key" href=${keyLink(key)}><${Bytes} bytes=${name} /></a>` },
  {
    name: "Holder",
    cell: ({ value, lease }) => (value ? html`<${Bytes} bytes=${value.slice(0, 80)} />`
      : html`lease <span class="key">${id(lease)}</span>`),
  },
  {
    name: "Lease",
    cell: ({ lease, left }) => (left === undefined ? html`<span class="quiet">none</span>`
      : html`<a href="#/leases/${id(lease)}">${duration(left)} left</a>`),
  },
  { name: "Waiting", cell: ({ waiting }) => (waiting ? plural(waiting, "client") : html`<span class="quiet">none</span>`) },
  ...(mayWrite ? [{ name: "", cell: (lock) => html`<button onClick=${() => attempt(() => release(lock, reload))}>Release</button>` }] : []),
];

export function Locks() {
  const { data, error, reload } = useLive(load, [], 5);
  const note = "Each lock is tied to a lease. If the holder stops renewing its lease, the next waiter acquires the lock.";
  return html`
    <${Heading} title="Locks and elections" note=${note} />
    <${Failure} error=${error} />
    ${data && html`
      <${Table} label="Locks and elections" columns=${columns(reload)} rows=${data.locks} id=${({ name }) => name}
        empty="No active locks or elections." />
      ${data.isPartial && html`<p class="quiet">Only the first ${MAX_LEASES} leases were searched.</p>`}`}`;
}
