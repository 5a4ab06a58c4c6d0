// The page Fleet: the commands that quorate-fleet runs, and its machines. tools/fleet/src/fleet.rs
// describes the keys.

import { call } from "./api.js";
import { fromBase64, fromText, prefixEnd, toBase64, toText } from "./bytes.js";
import { swap } from "./editor.js";
import { plural } from "./format.js";
import { attempt, Failure, Heading, KeyLink, mayWrite, say, Table } from "./parts.js";
import { useLive } from "./state.js";
import { Bytes } from "./text.js";
import { html } from "./vendor/preact.js";

export const ROOT = "/fleet/";
/** Only engines and agents write below these prefixes. */
export const RUNTIME_PREFIXES = ["engine/", "machines/", "work/"].map((name) => ROOT + name);
const MAX_KEYS = 5000;

function json(value) {
  try {
    return JSON.parse(toText(value));
  } catch {
    return null;
  }
}

/** Sorts the keys of a fleet by what they are. */
function read(rows) {
  const fleet = { units: [], machines: new Map(), work: [], runs: new Map(), isLed: false };
  for (const row of rows) {
    const [kind, name, number] = row.key.slice(ROOT.length).split("/");
    const value = json(row.value);
    if (kind === "engine") fleet.isLed = true;
    if (kind === "units") fleet.units.push({ row, name, unit: value });
    if (kind === "machines" && !fleet.machines.has(name)) fleet.machines.set(name, { id: name, labels: value ?? {} });
    if (kind === "work" && value) fleet.work.push({ unit: name, number, machine: value.machine });
    if (kind === "runs" && value) fleet.runs.set(`${name}/${number}`, value);
  }
  return fleet;
}

async function load(signal) {
  const range = {
    key: toBase64(ROOT), range_end: toBase64(prefixEnd(ROOT)), limit: MAX_KEYS,
    sort_target: "CREATE", sort_order: "ASCEND", serializable: true,
  };
  const { kvs = [] } = await call("/v3/kv/range", range, signal);
  return read(kvs.map((row) => ({ ...row, key: fromBase64(row.key), value: fromBase64(row.value) })));
}

async function start({ row, unit }, isStarted, reload) {
  const value = fromText(JSON.stringify({ ...unit, started: isStarted }));
  if (await swap(row.key, value, row.mod_revision)) throw new Error("another client changed the unit. Try again.");
  say(isStarted ? "Started." : "Stopped.");
  reload();
}

/** Where an instance is, and whether it runs there. */
function Instance({ work, run }) {
  const state = { running: "running", exited: `exited with code ${run?.code}`, failed: "failed" }[run?.state] ?? "starting";
  return html`<li class=${state === "running" ? "running" : ""}>
    <b><${Bytes} bytes=${work.number} /></b> ${state} on <${Bytes} bytes=${work.machine} />${run?.restarts > 0 && `, restarted ${run.restarts}×`}
    ${run?.error && html`: <${Bytes} bytes=${fromText(String(run.error).slice(0, 200))} />`}
  </li>`;
}

function columns({ work, runs }, reload) {
  const toggle = (one) => html`
    <button onClick=${() => attempt(() => start(one, !one.unit.started, reload))}>${one.unit.started ? "Stop" : "Start"}</button>`;
  return [
    { name: "Unit", cell: ({ row, name }) => html`<b><${Bytes} bytes=${name} /></b> <small><${KeyLink} bytes=${row.key} /></small>` },
    { name: "Command", kind: "wide", cell: ({ unit }) => (unit ? html`<code><${Bytes} bytes=${fromText([unit.command ?? []].flat().join(" ")).slice(0, 120)} /></code>` : "invalid: resubmit the unit") },
    {
      name: "Instances",
      kind: "wide",
      cell: ({ name, unit }) => {
        const instances = work.filter((one) => one.unit === name);
        if (!instances.length) return html`<span class="quiet">${unit?.started ? "no eligible machine" : "stopped"}</span>`;
        return html`<ul class="instances">${instances.map((one) => html`<${Instance} work=${one} run=${runs.get(`${name}/${one.number}`)} />`)}</ul>`;
      },
    },
    ...(mayWrite ? [{ name: "", cell: (one) => one.unit && toggle(one) }] : []),
  ];
}

const machineColumns = ({ work }) => [
  { name: "Machine", cell: ({ id }) => html`<span class="key"><${Bytes} bytes=${id} /></span>` },
  { name: "Labels", cell: ({ labels }) => Object.entries(labels).map(([name, value]) => `${name}=${value}`).join(", ").slice(0, 200) || html`<span class="quiet">none</span>` },
  { name: "Instances", cell: ({ id }) => work.filter(({ machine }) => machine === id).length, kind: "number" },
];

export function Fleet() {
  const { data, error, reload } = useLive(load, [], 3);
  if (!data) return html`<${Heading} title="Fleet" /><${Failure} error=${error} />`;
  if (!data.units.length && !data.machines.size) {
    return html`
      <${Heading} title="Fleet" />
      <p class="empty">Fleet is not set up. It runs commands across a set of machines and reschedules them when a machine fails. To get started:</p>
      <pre class="value">quorate-fleet engine${"\n"}quorate-fleet agent${"\n"}quorate-fleet submit web.json</pre>`;
  }
  const note = data.isLed ? `${plural(data.units.length, "unit")} on ${plural(data.machines.size, "machine")}.`
    : "No engine is running, so instances are not being scheduled. Start one with: quorate-fleet engine";
  return html`
    <${Heading} title="Fleet" note=${note} />
    <${Failure} error=${error} />
    <${Table} label="Units" columns=${columns(data, reload)} rows=${data.units} id=${({ name }) => name} empty="No units." />
    <section>
      <h2>Machines</h2>
      <${Table} label="Machines" columns=${machineColumns(data)} rows=${[...data.machines.values()]} id=${({ id }) => id} empty="No agents running." />
    </section>`;
}
