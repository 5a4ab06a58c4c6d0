// The page Reboot lock: how many machines may reboot at once, and which ones do. See
// docs/guide/reboot-lock.md.

import { call } from "./api.js";
import { fromBase64, fromText, prefixEnd, toBase64, toText } from "./bytes.js";
import { plural } from "./format.js";
import { attempt, confirm, Failure, Form, Heading, KeyLink, mayWrite, say, Time } from "./parts.js";
import { swap } from "./row.js";
import { useLive } from "./state.js";
import { Lines } from "./text.js";
import { html, useState } from "./vendor/preact.js";

/** Anyone who may write the key can write any number of places. */
const MAX_PLACES = 1000;
export const ROOT = "/coreos.com/updateengine/rebootlock/";

/** The name of a group, from the key of its document. */
function groupOf(key) {
  const [, name] = /^groups\/(.*)\/semaphore$/.exec(key.slice(ROOT.length)) ?? [];
  try {
    return name === undefined ? "All machines" : decodeURIComponent(name.replaceAll("+", " "));
  } catch {
    return name;
  }
}

function parse(value) {
  try {
    const document = JSON.parse(toText(value));
    const { semaphore, max, holders: listed, since } = document;
    const holders = listed ?? [];
    const isValid = Number.isInteger(max) && semaphore === max - holders.length && holders.every((one) => typeof one === "string");
    return isValid ? { ...document, holders, since: since ?? {} } : null;
  } catch {
    return null;
  }
}

async function load(signal) {
  const range = { key: toBase64(ROOT), range_end: toBase64(prefixEnd(ROOT)), serializable: true };
  const { kvs = [] } = await call("/v3/kv/range", range, signal);
  const rows = kvs.map((row) => ({ ...row, key: fromBase64(row.key), value: fromBase64(row.value) }));
  return rows.filter(({ key }) => key.endsWith("/semaphore") || key === `${ROOT}semaphore`);
}

/** Writes the changed document, unless somebody else changed it meanwhile. */
async function write({ key, mod_revision: revision }, changed, reload) {
  const { max, holders } = changed;
  const document = { ...changed, semaphore: max - holders.length, holders: holders.length ? holders : null };
  if (await swap(key, fromText(JSON.stringify(document)), revision)) {
    reload();
    throw new Error("another client changed the reboot lock. Try again.");
  }
  say("Saved.");
  await reload();
}

async function free(row, document, holder, reload) {
  const text = "Only do this if the machine is back up or permanently gone. Otherwise, too "
    + "many machines could be down at once.";
  if (!(await confirm(`Release the slot held by ${holder} in "${groupOf(row.key)}"?`, text, "Release slot"))) return;
  const { [holder]: _, ...since } = document.since;
  await write(row, { ...document, since, holders: document.holders.filter((one) => one !== holder) }, reload);
}

/** The field follows the stored maximum until the user types another. */
function MaxForm({ max, onSave }) {
  const [typed, setTyped] = useState(null);
  const submit = async (values) => {
    await onSave(Number(values.max));
    setTyped(null);
  };
  return html`
    <${Form} submit=${submit} action="Save">
      <label class="field">Max concurrent reboots
        <input name="max" type="number" min="0" max=${MAX_PLACES} value=${typed ?? max} required
          onInput=${(event) => setTyped(event.target.value)} />
      </label>
      ${typed !== null && html`<p class="quiet">Currently ${max}.</p>`}
    <//>`;
}

function Group({ row, reload }) {
  const document = parse(row.value);
  if (!document) {
    return html`
      <section>
        <h2><${Lines} text=${groupOf(row.key)} /></h2>
        <p class="notice">This group's semaphore is invalid. Fix or delete <${KeyLink} bytes=${row.key} />.</p>
      </section>`;
  }
  const { max, holders, since } = document;
  const count = Math.max(max, holders.length);
  const places = Array.from({ length: Math.min(count, MAX_PLACES) }, (_, at) => holders[at] ?? null);
  const setMax = (newMax) => write(row, { ...document, max: newMax }, reload);
  return html`
    <section>
      <h2><${Lines} text=${groupOf(row.key)} /></h2>
      <ol class="places">
        ${places.map((holder) => (holder === null ? html`<li class="free">free</li>` : html`
          <li>
            <span class="key"><${Lines} text=${holder} /></span>
            <small>${since[holder] ? html`acquired <${Time} ms=${1000 * since[holder]} />` : "start time unknown"}</small>
            ${mayWrite && html`<button onClick=${() => attempt(() => free(row, document, holder, reload))}>Release</button>`}
          </li>`))}
      </ol>
      ${count > MAX_PLACES && html`<p class="quiet">Showing ${MAX_PLACES} of ${plural(count, "slot")}.</p>`}
      ${mayWrite && html`<${MaxForm} max=${max} onSave=${setMax} />`}
    </section>`;
}

export function Reboot() {
  const { data, error, reload } = useLive(load, [], 5);
  const rebooting = data?.reduce((sum, row) => sum + (parse(row.value)?.holders.length ?? 0), 0);
  return html`
    <${Heading} title="Reboot lock" note=${data?.length > 0 && `${plural(rebooting, "reboot slot")} in use.`} />
    <${Failure} error=${error} />
    ${!data && !error && html`<p class="quiet">Loading…</p>`}
    ${data && !data.length && html`
      <p class="empty">No machine has used the reboot lock yet. The lock limits how many machines reboot at the same time. To get started:</p>
      <pre class="value">quoratectl reboot-lock set-max 3${"\n"}quoratectl reboot-lock run -- systemctl reboot</pre>`}
    ${data?.map((row) => html`<${Group} key=${row.key} row=${row} reload=${reload} />`)}`;
}
