// The page Growth: which keys take the space, which ones are written, and when the quota will be
// full. Kubernetes' objects are also grouped by kind and by namespace.

import { call } from "./api.js";
import { AsOf } from "./as-of.js";
import { fromBase64, fromUrl, toBase64, toUrl } from "./bytes.js";
import { cluster, self } from "./cluster.js";
import { duration, measured, number, plural, size } from "./format.js";
import { Bar, Failure, Heading, KeyLink, Table } from "./parts.js";
import { useLive, useStore } from "./state.js";
import { Bytes } from "./text.js";
import { html, useState } from "./vendor/preact.js";

const DAY = 86_400;
/**
 * A forecast needs a day of writes. `MIN_SECONDS` are enough for an urgent one, which reaches the
 * quota within `MAX_EXTRAPOLATION` times the observed period.
 */
const MIN_SECONDS = 300;
const MAX_EXTRAPOLATION = 10;
const NO_FORECAST = { title: "Growth", note: "Not enough data for a forecast yet." };

/** The API server's default prefix. */
const KUBERNETES = "/registry/";
/** Rows of the tables beside that of prefixes. */
const TOP = 10;

async function load(prefix, signal, grouping = "BY_PREFIX") {
  const request = { prefix: toBase64(prefix), grouping, limit: 200 };
  const [usage, writes] = await Promise.all([
    call("/v3/inspect/usage", request, signal),
    call("/v3/inspect/writes", { ...request, since_revision: 1 }, signal),
  ]);
  const [firstAt, lastAt] = [Number(writes.first_at ?? 0), Number(writes.last_at ?? 0)];
  const seconds = (lastAt - firstAt) / 1000;
  const counts = new Map((writes.groups ?? []).map(({ name, count }) => [name, Number(count)]));
  const groups = (usage.groups ?? []).map((group) => ({
    ...group, name: fromBase64(group.name), writes: counts.get(group.name) ?? 0,
  }));
  const { since_revision: since } = writes;
  const { revision } = writes.header;
  return { groups, total: usage.total ?? {}, more: usage.more, periodMs: writes.period_ms, seconds, firstAt, lastAt, since, revision };
}

/**
 * The bytes by which the current keys have grown in the observed changes, if they continue to. The
 * smaller of the last two quarters counts, so that keys which were created once are no trend.
 * History does not count: compaction frees it.
 */
async function growth({ total, seconds, since, revision }, signal) {
  if (seconds < MIN_SECONDS || !Number(total.keys)) return null;
  const quarter = (BigInt(revision) - BigInt(since ?? 0)) / 4n;
  const [half, later, now] = await Promise.all([2n, 1n, 0n].map(async (quarters) => {
    const range = {
      key: toBase64("\0"), range_end: toBase64("\0"), count_only: true, serializable: true,
      revision: String(BigInt(revision) - quarters * quarter),
    };
    return Number((await call("/v3/kv/range", range, signal)).count ?? 0);
  }));
  const bytesPerKey = (Number(total.total_bytes) - Number(total.history_bytes ?? 0)) / Number(total.keys);
  return 4 * Math.min(later - half, now - later) * bytesPerKey;
}

function forecast(status, { bytes, firstAt, lastAt, total }) {
  const quota = Number(status.quota ?? 0);
  if (!quota) return { title: "Growth", note: "This member has no quota." };
  if (bytes === null) return NO_FORECAST;
  // The time since the last change counts, too: an import that has ended is no trend.
  const seconds = (Math.max(lastAt, Number(status.clock ?? 0)) - firstAt) / 1000;
  const bytesPerDay = bytes * (DAY / seconds);
  const days = (quota - Number(status.db_size_in_use ?? 0)) / bytesPerDay;
  const writeSeconds = (lastAt - firstAt) / 1000;
  const isUrgent = bytes > 0 && days * DAY <= MAX_EXTRAPOLATION * writeSeconds;
  if (writeSeconds < DAY && !isUrgent) return NO_FORECAST;
  const history = `Old versions use ${size(total.history_bytes)} of the quota until they are compacted.`;
  if (bytes <= 0) {
    return { title: "The key count is not growing", note: `Based on the last ${duration(seconds)}. ${history}` };
  }
  return {
    title: days > 3650 ? "The quota will last for years" : `The quota will be reached in ${duration(days * DAY)}`,
    note: `New keys are adding ${size(bytesPerDay)} per day, based on the last ${duration(seconds)}. ${history}`,
  };
}

/** Links to all prefixes that contain this one. */
function Path({ prefix }) {
  const parts = prefix.match(/\/*[^/]+\//g) ?? [];
  return html`
    <nav class="path" aria-label="Prefix">
      <a href="#/growth/">All keys</a>
      ${parts.map((part, at) => html`<a href="#/growth/${toUrl(parts.slice(0, at + 1).join(""))}"><${Bytes} bytes=${part} /></a>`)}
    </nav>`;
}

/** Writes per second. The period is missing if it begins with an import that has no times. */
function rate(count, periodMs) {
  if (!count) return "0";
  if (!periodMs) return html`<span class="quiet">unknown</span>`;
  const perSecond = count / Math.max(1, periodMs / 1000);
  return perSecond < 0.01 ? "< 0.01" : measured(perSecond);
}

const PREFIX = {
  name: "Prefix",
  cell: ({ name }) => (name.endsWith("/")
    ? html`<a class="key" href="#/growth/${toUrl(name)}"><${Bytes} bytes=${name} /></a>` : html`<${KeyLink} bytes=${name} />`),
};
const KIND = { name: "Kind", cell: ({ name }) => html`<span class="key"><${Bytes} bytes=${name} /></span>` };
const NAMESPACE = {
  name: "Namespace",
  cell: (group) => (group.name ? KIND.cell(group) : html`<span class="quiet">cluster-scoped</span>`),
};

const columns = (first, { total, periodMs }) => [
  first,
  { name: "Share", cell: (group) => html`<${Bar} part=${group.total_bytes / total.total_bytes} isFull=${false} />` },
  { name: "Total", cell: (group) => size(group.total_bytes), kind: "number" },
  { name: "Current values", cell: (group) => size(group.value_bytes), kind: "number" },
  { name: "History", cell: (group) => size(group.history_bytes), kind: "number" },
  { name: "Keys", cell: (group) => number(group.keys), kind: "number" },
  { name: "Writes/s", cell: ({ writes }) => rate(writes, periodMs), kind: "number" },
];

/** The space of Kubernetes' objects by kind or by namespace. Shows nothing without objects. */
function Objects({ grouping, column }) {
  const { data, error } = useLive((signal) => load(KUBERNETES, signal, grouping), []);
  const [showsAll, setShowsAll] = useState(false);
  if (!data?.groups.length) return html`<${Failure} error=${error} />`;
  const title = `Kubernetes objects by ${column.name.toLowerCase()}`;
  const rows = showsAll ? data.groups : data.groups.slice(0, TOP);
  return html`
    <section>
      <h2>${title}</h2>
      <${Table} label=${title} columns=${columns(column, data)} rows=${rows} id=${({ name }) => name} />
      ${rows.length < data.groups.length
    ? html`<p><button onClick=${() => setShowsAll(true)}>Show ${data.groups.length - rows.length} more</button></p>`
    : data.more && html`<p class="quiet">Showing the ${rows.length} largest.</p>`}
    </section>`;
}

/** The keys with most changes. Shows nothing unless a key has changed more than once. */
function MostWritten({ prefix }) {
  const request = { prefix: toBase64(prefix), grouping: "BY_KEY", limit: TOP, since_revision: 1 };
  const { data, error } = useLive((signal) => call("/v3/inspect/writes", request, signal), [prefix]);
  const rows = (data?.groups ?? []).filter(({ count }) => Number(count) > 1);
  if (!rows.length) return html`<${Failure} error=${error} />`;
  const written = [
    { name: "Key", cell: ({ name }) => html`<${KeyLink} bytes=${fromBase64(name)} />` },
    { name: "Share", cell: ({ count }) => html`<${Bar} part=${count / data.total.count} isFull=${false} />` },
    { name: "Writes", cell: ({ count }) => number(count), kind: "number" },
    { name: "Writes/s", cell: ({ count }) => rate(Number(count), data.period_ms), kind: "number" },
  ];
  return html`
    <section>
      <h2>Most-written keys</h2>
      <${Table} label="Most-written keys" columns=${written} rows=${rows} id=${({ name }) => name} />
      <p class="quiet">Based on ${plural(data.total.count, "recent write")}. Each write adds a version to the history.</p>
    </section>`;
}

export function Growth({ rest }) {
  const prefix = fromUrl(rest);
  const state = useStore(cluster);
  const status = state.isCurrent && self(state)?.status;
  const [version, setVersion] = useState(0);
  const { data, error } = useLive((signal) => load(prefix, signal), [prefix, version]);
  const all = useLive(async (signal) => {
    const loaded = await load("", signal);
    return { ...loaded, bytes: await growth(loaded, signal) };
  }, [version]);
  const { title, note } = all.data && status ? forecast(status, all.data) : { title: "Growth" };
  return html`
    <${Heading} title=${title} note=${note} />
    <${Path} prefix=${prefix} />
    <${AsOf} key="${prefix} ${version}" onRefresh=${() => setVersion(version + 1)} />
    <${Failure} error=${error} />
    ${!data && !error && html`<p class="quiet" role="status">Loading…</p>`}
    ${data && html`
      <${Table} label="Space by prefix" columns=${columns(PREFIX, data)} rows=${data.groups} id=${({ name }) => name}
        empty="No keys with this prefix." />
      ${data.more && html`<p class="quiet">Showing the ${data.groups.length} largest.</p>`}
      ${data.periodMs && html`<p class="quiet">Writes/s is the average of the last ${duration(Math.max(1, data.periodMs / 1000))}.</p>`}
      ${KUBERNETES.startsWith(prefix) && html`
        <${Objects} grouping="BY_KIND" column=${KIND} />
        <${Objects} grouping="BY_NAMESPACE" column=${NAMESPACE} />`}
      <${MostWritten} prefix=${prefix} />`}`;
}
