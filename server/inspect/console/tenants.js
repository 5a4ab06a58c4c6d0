// The page Tenants: the size, the load and the limits of each.

import { call } from "./api.js";
import { id as hex, measured, number, plural, size } from "./format.js";
import { Bar, Failure, Heading, Table } from "./parts.js";
import { useLive } from "./state.js";
import { html, useRef, useState } from "./vendor/preact.js";

const EVERY = 3;
/** The number of rows. The search finds the others. */
const ROWS = 100;

/** What is used of each limit, where that is a single number. */
const USED = {
  "quota-bytes": (tenant) => tenant.bytes,
  "history-bytes": (tenant) => tenant.history_bytes,
  "max-keys": (tenant) => tenant.keys,
  "max-leases": (tenant) => tenant.leases,
  "max-watches": (tenant) => tenant.load?.watches,
  "max-connections": (tenant) => tenant.load?.connections,
  "memory-bytes": (tenant) => tenant.load?.state_memory_bytes,
  "log-bytes-per-second": (tenant) => tenant.rates.logged_bytes,
};

/** Adds the rates since the last call. `last` has the earlier counts by id. */
async function load(last, name, signal) {
  const { tenants = [], domain } = await call("/v3/inspect/tenants", { name }, signal);
  const now = performance.now();
  for (const tenant of tenants) {
    const before = last.current.get(tenant.id);
    const rate = (field) => before && Math.max(0, (Number(tenant.load?.[field] ?? 0) - Number(before.load?.[field] ?? 0)) / ((now - before.now) / 1000));
    tenant.rates = Object.fromEntries(["requests", "refused_requests", "logged_bytes"].map((field) => [field, rate(field)]));
  }
  last.current = new Map(tenants.map(({ id, load: counts }) => [id, { load: counts, now }]));
  return { tenants, domain };
}

function status({ status: state, job, is_mirror: isMirror, is_full: isFull }) {
  if (job && state !== "MOVED") return `${state.toLowerCase()} (job ${hex(job).padStart(16, "0")})`;
  if (state !== "ACTIVE") return state.toLowerCase();
  if (isMirror) return "migrating";
  return isFull ? "full" : "active";
}

function access({ is_auth_enabled: hasUsers, is_open: isOpen }) {
  if (hasUsers) return "users";
  return isOpen ? "open" : "certificates";
}

const limitOf = (tenant, name) => Number(tenant.limits.find((limit) => limit.name === name)?.value ?? 0);
const rate = (value) => (value === undefined ? "" : measured(value));

const COLUMNS = [
  { name: "Name", cell: ({ name }) => html`<a href="#/tenants/${name}">${name}</a>` },
  { name: "Status", cell: status },
  { name: "Access", cell: access },
  { name: "Keys", cell: ({ keys }) => number(keys), kind: "number" },
  { name: "Size", cell: ({ bytes }) => size(bytes), kind: "number" },
  { name: "Quota", cell: (tenant) => limitOf(tenant, "quota-bytes") > 0 && html`<${Bar} part=${Number(tenant.bytes ?? 0) / limitOf(tenant, "quota-bytes")} />` },
  { name: "Connections", cell: ({ load: counts }) => number(counts?.connections), kind: "number" },
  { name: "Watches", cell: ({ load: counts }) => number(counts?.watches), kind: "number" },
  { name: "Requests/s", cell: ({ rates }) => rate(rates.requests), kind: "number" },
  { name: "Rejected/s", cell: ({ rates }) => rate(rates.refused_requests), kind: "number" },
];

const ORDERS = {
  name: () => 0,
  size: (tenant) => Number(tenant.bytes ?? 0),
  requests: (tenant) => tenant.rates.requests ?? 0,
};

function List({ tenants }) {
  const [search, setSearch] = useState("");
  const [order, setOrder] = useState("name");
  const rows = tenants.filter(({ name }) => name.includes(search)).sort((a, b) => ORDERS[order](b) - ORDERS[order](a));
  return html`
    ${tenants.length > 0 && html`
      <p class="actions">
        <label>Search <input type="search" value=${search} onInput=${(event) => setSearch(event.target.value.trim().toLowerCase())} /></label>
        <label>Sort by <select value=${order} onChange=${(event) => setOrder(event.target.value)}>
          ${Object.keys(ORDERS).map((name) => html`<option value=${name}>${name}</option>`)}
        </select></label>
      </p>`}
    <${Table} label="Tenants" columns=${COLUMNS} rows=${rows.slice(0, ROWS)} id=${({ id }) => id}
      empty=${tenants.length ? "No matching tenants." : "No tenants. Create one with quoratectl tenant create NAME."} />
    ${rows.length > ROWS && html`<p class="quiet">Showing ${ROWS} of ${number(rows.length)}.</p>`}`;
}

function Limits({ tenant }) {
  const format = (name, value) => (name.includes("bytes") ? size(value) : number(value));
  const used = ({ name }) => Number(USED[name]?.(tenant) ?? 0);
  const columns = [
    { name: "Limit", cell: ({ name }) => html`<span class="key">${name}</span>` },
    { name: "Used", cell: (limit) => limit.name in USED && format(limit.name, used(limit)), kind: "number" },
    { name: "Allowed", cell: ({ name, value }) => (value ? format(name, value) : "unlimited"), kind: "number" },
    { name: "Usage", cell: (limit) => limit.value && limit.name in USED && html`<${Bar} part=${used(limit) / Number(limit.value)} />` },
  ];
  return html`
    <${Table} label="Limits" columns=${columns} rows=${tenant.limits} id=${({ name }) => name} />
    <p class="quiet">To change limits, run quoratectl tenant set ${tenant.name}. <a href="#/tenants">All tenants</a></p>`;
}

export function Tenants({ rest }) {
  const last = useRef(new Map());
  const { data, error } = useLive((signal) => load(last, rest, signal), [rest], EVERY);
  const tenant = rest ? data?.tenants.find(({ name }) => name === rest) : undefined;
  const summary = tenant
    ? `ID ${hex(tenant.id)}, ${status(tenant)}, at revision ${tenant.revision}${data.domain ? `, host ${rest}.${data.domain}` : ""}.`
    : data?.tenants.length > 0 && `${plural(data.tenants.length, "tenant")} using ${size(data.tenants.reduce((sum, { bytes = 0 }) => sum + Number(bytes), 0))}.`;
  return html`
    <${Heading} title=${rest ? `Tenant ${rest} (preview)` : "Tenants (preview)"} note=${summary && `${summary} Connection, watch and request counts are for this member only.`} />
    <${Failure} error=${error} />
    ${tenant && html`<${Limits} tenant=${tenant} />`}
    ${data && !rest && html`<${List} tenants=${data.tenants} />`}`;
}
