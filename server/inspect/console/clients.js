// The Clients page: who writes, has leases and watches on all members, by host and user.

import { call } from "./api.js";
import { fromBase64, fromText, prefixEnd } from "./bytes.js";
import { groupsOf } from "./client-groups.js";
import { measured, number, plural, size } from "./format.js";
import { attempt, confirm, Failure, Heading, mayWrite, MemberLink, Missing, say, Table, Time } from "./parts.js";
import { useLive } from "./state.js";
import { Bytes } from "./text.js";
import { html, useRef, useState } from "./vendor/preact.js";

const EVERY = 3;
/** The number of connections and of watches of each member. */
const LIMIT = 500;

/** Each member numbers its own connections. */
const keyOf = (member, id) => `${member.id}/${id}`;

/** Adds the requests per second since the last call. `last` has the earlier counts by key. */
async function load(last, signal) {
  const { members = [] } = await call("/v3/inspect/activity", { clients: LIMIT, watches: LIMIT }, signal);
  const now = performance.now();
  const clients = members.flatMap((member) => (member.clients ?? []).map((client) => {
    const [key, requests] = [keyOf(member, client.id), Number(client.requests ?? 0)];
    const before = last.current.get(key);
    const rate = requests >= before?.requests ? (requests - before.requests) / ((now - before.now) / 1000) : undefined;
    return { ...client, member, key, requests, rate };
  }));
  last.current = new Map(clients.map(({ key, requests }) => [key, { requests, now }]));
  const addresses = new Map(clients.map(({ key, address }) => [key, address || "Unix socket"]));
  const watches = members.flatMap((member) => (member.watches ?? []).map((watch) => (
    { ...watch, member, behind: Number(watch.behind ?? 0), address: addresses.get(keyOf(member, watch.client_id)) })));
  clients.sort((a, b) => b.requests - a.requests);
  watches.sort((a, b) => b.behind - a.behind);
  const totals = members.flatMap((member) => member.client_totals?.clients ?? []);
  return { members, groups: groupsOf(clients, totals), watches };
}

/** The orders of the clients: the largest first, by the first field in which they differ. */
const ORDERS = {
  Writes: ["recent_writes", "leases", "writes", "requests"],
  Leases: ["leases", "recent_writes", "requests"],
  Requests: ["requests", "recent_writes"],
};

const sorted = (groups, fields) => groups.toSorted((a, b) => fields.map((field) => b[field] - a[field]).find(Boolean) ?? 0);

function summary({ members }) {
  const answering = members.filter(({ error }) => !error);
  const count = answering.reduce((sum, { client_count: clients = 0 }) => sum + Number(clients), 0);
  return `${plural(count, "connection")} to ${plural(answering.length, "member")}.`;
}

async function close({ id, member, address }, reload) {
  const text = "In-flight requests will fail. Most clients reconnect immediately.";
  if (!(await confirm(`Close the connection from ${address || "a Unix socket"}?`, text, "Close connection"))) return;
  await call("/v3/inspect/client/close", { id, member_id: member.id });
  say("Connection closed.");
  reload();
}

const MEMBER = { name: "Member", cell: ({ member }) => html`<${MemberLink} member=${member} />` };

const TRAFFIC_COLUMNS = [
  { name: "Requests/s", cell: ({ rate }) => (rate === undefined ? "" : measured(rate)), kind: "number" },
  { name: "Requests", cell: ({ requests }) => number(requests), kind: "number" },
  { name: "Received", cell: (client) => size(client.received_bytes), kind: "number" },
  { name: "Sent", cell: (client) => size(client.sent_bytes), kind: "number" },
  { name: "Watches", cell: ({ watches }) => number(watches), kind: "number" },
];

/** Traffic is counted only for open connections, so without one it is unknown. */
const ofOpenConnections = (column) => ({ ...column, cell: (group) => (group.connections.length ? column.cell(group) : "–") });

const GROUP_COLUMNS = [
  { name: "Host", cell: ({ host }, toggle) => html`<button ...${toggle}><span class="key">${host}</span></button>` },
  { name: "User", cell: ({ user }) => (user ? html`<${Bytes} bytes=${fromText(user)} />` : html`<span class="quiet">none</span>`) },
  { name: "Writes/min", cell: (group) => number(group.recent_writes), kind: "number" },
  { name: "Writes", cell: ({ writes }) => number(writes), kind: "number" },
  { name: "Leases", cell: ({ leases }) => number(leases), kind: "number" },
  { name: "Connections", cell: ({ connections }) => number(connections.length), kind: "number" },
  ...TRAFFIC_COLUMNS.map(ofOpenConnections),
];

const connectionColumns = (reload) => [
  { name: "Address", cell: ({ address }) => html`<span class="key">${address || "Unix socket"}</span>` },
  MEMBER,
  { name: "Protocol", cell: ({ protocol, is_tls: isTls }) => `${protocol || "none yet"}${isTls ? ", TLS" : ""}` },
  ...TRAFFIC_COLUMNS,
  { name: "Connected", cell: (client) => html`<${Time} ms=${client.connected_at} />` },
  ...(mayWrite ? [{ name: "", cell: (client) => html`<button onClick=${() => attempt(() => close(client, reload))}>Close</button>` }] : []),
];

/** Describes the range of a watch. */
function Range({ watch }) {
  const [key, end] = [fromBase64(watch.key), fromBase64(watch.range_end)];
  const shown = html`<span class="key"><${Bytes} bytes=${key.replace(/^\0$/, "")} /></span>`;
  if (watch.is_v2) return html`${shown} (v2${watch.is_recursive ? ", recursive" : ""})`;
  if (!end) return shown;
  if (end === "\0") return key.replace(/^\0$/, "") ? html`from ${shown} onward` : "all keys";
  if (end === prefixEnd(key)) return html`prefix ${shown}`;
  return html`from ${shown} up to but not including <span class="key"><${Bytes} bytes=${end} /></span>`;
}

const WATCH_COLUMNS = [
  { name: "Key range", kind: "wide", cell: (watch) => html`<${Range} watch=${watch} />` },
  { name: "Client", cell: (watch) => html`<span class="key">${watch.address ?? "not listed"}</span>` },
  MEMBER,
  { name: "Lag", cell: ({ behind }) => (behind ? plural(behind, "revision") : "up to date"), kind: "number" },
];

/** Names the client with the largest value of a field. */
function Top({ name, groups, field, unit }) {
  const [top] = sorted(groups, [field]);
  return top?.[field] > 0 && html`
    <div>
      <dt>${name}</dt>
      <dd>${top.user && html`<${Bytes} bytes=${fromText(top.user)} /> at `}<span class="key">${top.host}</span> (${plural(top[field], unit)})</dd>
    </div>`;
}

function OlderMembers({ members }) {
  const names = members.filter((member) => !member.error && !member.client_totals).map(({ name }) => name);
  return names.length > 0 && html`<p class="notice">Writes and leases through ${names.join(", ")} are missing: older versions don't count them.</p>`;
}

export function Clients() {
  const [order, setOrder] = useState("Writes");
  const last = useRef(new Map());
  const { data, error, reload } = useLive((signal) => load(last, signal), [], EVERY);
  const details = (group) => html`
    <${Table} label="Connections of ${group.key}" columns=${connectionColumns(reload)} rows=${group.connections} id=${({ key }) => key} empty="No open connections." />`;
  return html`
    <${Heading} title="Clients" note=${data && summary(data)} />
    <${Failure} error=${error} />
    ${!data && !error && html`<p class="quiet" role="status">Loading…</p>`}
    ${data && html`
      <${Missing} members=${data.members} />
      <${OlderMembers} members=${data.members} />
      <dl class="facts">
        <${Top} name="Most writes in the last minute" groups=${data.groups} field="recent_writes" unit="write" />
        <${Top} name="Most leases" groups=${data.groups} field="leases" unit="lease" />
      </dl>
      <div class="choice" role="group" aria-label="Sort by">
        ${Object.keys(ORDERS).map((name) => html`<button aria-pressed=${String(name === order)} onClick=${() => setOrder(name)}>By ${name.toLowerCase()}</button>`)}
      </div>
      <${Table} label="Clients" columns=${GROUP_COLUMNS} rows=${sorted(data.groups, ORDERS[order])} details=${details} id=${({ key }) => key} empty="No clients connected." />
      <p class="quiet">Writes and live leases are counted since each member's start, and include closed connections. The other columns cover open connections.</p>
      ${data.members.some((member) => member.client_count > LIMIT) && html`<p class="quiet">Only the ${LIMIT} busiest connections of each member are counted.</p>`}
      <section>
        <h2>Watches</h2>
        <${Table} label="Watches" columns=${WATCH_COLUMNS} rows=${data.watches} empty="No active watches." />
      </section>`}`;
}
