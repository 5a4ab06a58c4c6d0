// The Clients page: connections to all members, grouped by host and user, and what they watch.

import { call } from "./api.js";
import { fromBase64, fromText, prefixEnd } from "./bytes.js";
import { measured, number, plural, size } from "./format.js";
import { attempt, confirm, Failure, Heading, mayWrite, MemberLink, Missing, say, Table, Time } from "./parts.js";
import { useLive } from "./state.js";
import { Bytes } from "./text.js";
import { html, useRef } from "./vendor/preact.js";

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
  return { members, clients, watches };
}

const hostOf = ({ address }) => address?.replace(/:\d+$/, "") || "Unix socket";
const userOf = (client) => client.user || client.common_name || "";

/** Sums up the connections of each host and user. The group with the most requests comes first. */
function groupsOf(clients) {
  const byHostAndUser = Map.groupBy(clients, (client) => `${hostOf(client)} ${userOf(client)}`);
  const groups = Array.from(byHostAndUser, ([key, connections]) => {
    const sum = (field) => connections.reduce((total, client) => total + Number(client[field] ?? 0), 0);
    return {
      key,
      connections,
      host: hostOf(connections[0]),
      user: userOf(connections[0]),
      rate: connections.some(({ rate }) => rate !== undefined) ? sum("rate") : undefined,
      requests: sum("requests"),
      received_bytes: sum("received_bytes"),
      sent_bytes: sum("sent_bytes"),
      watches: sum("watches"),
    };
  });
  return groups.sort((a, b) => b.requests - a.requests);
}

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

const GROUP_COLUMNS = [
  { name: "Host", cell: ({ host }, toggle) => html`<button ...${toggle}><span class="key">${host}</span></button>` },
  { name: "User", cell: ({ user }) => (user ? html`<${Bytes} bytes=${fromText(user)} />` : html`<span class="quiet">none</span>`) },
  { name: "Connections", cell: ({ connections }) => number(connections.length), kind: "number" },
  ...TRAFFIC_COLUMNS,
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

export function Clients() {
  const last = useRef(new Map());
  const { data, error, reload } = useLive((signal) => load(last, signal), [], EVERY);
  const details = (group) => html`
    <${Table} label="Connections of ${group.key}" columns=${connectionColumns(reload)} rows=${group.connections} id=${({ key }) => key} />`;
  return html`
    <${Heading} title="Clients" note=${data && summary(data)} />
    <${Failure} error=${error} />
    ${data && html`
      <${Missing} members=${data.members} />
      <${Table} label="Clients" columns=${GROUP_COLUMNS} rows=${groupsOf(data.clients)} details=${details} id=${({ key }) => key} empty="No clients connected." />
      ${data.members.some((member) => member.client_count > LIMIT) && html`<p class="quiet">Only the ${LIMIT} busiest connections of each member are counted.</p>`}
      <section>
        <h2>Watches</h2>
        <${Table} label="Watches" columns=${WATCH_COLUMNS} rows=${data.watches} empty="No active watches." />
      </section>`}`;
}
