// The page Changes: the writes of a period, the oldest first, each with a summary.

import { call } from "./api.js";
import { fromBase64, fromText, toBase64 } from "./bytes.js";
import { date, number, plural, size } from "./format.js";
import { recoverLink } from "./kubernetes.js";
import { attempt, Failure, Heading, keyLink, Table } from "./parts.js";
import { Recover } from "./recover.js";
import { Coverage, moment, ObjectFields, objectFilter, TimeField, timeValue, useSearch } from "./search.js";
import { Bytes, Lines } from "./text.js";
import { html, useState } from "./vendor/preact.js";

const PAGE = 100;
const DEFAULT_PERIOD_MS = 10 * 60_000;
/** Calls for one page. A call ends early if it finds few changes in many revisions. */
const MAX_CALLS = 50;

/** Returns `known` with the next page of changes. */
async function extend(known, filter, signal) {
  const all = { ...known };
  for (let calls = 0; calls < MAX_CALLS; calls++) {
    const limit = known.changes.length + PAGE - all.changes.length;
    const page = await call("/v3/inspect/changes", { ...filter, ...all.next, limit }, signal);
    all.changes = all.changes.concat(page.changes ?? []);
    all.gaps = all.gaps.concat(page.gaps ?? []);
    all.renewals += Number(page.renewals ?? 0);
    all.more = page.more;
    all.is_stale ||= page.is_stale;
    if (!all.backup?.problems) all.backup = page.backup ?? all.backup;
    if (page.next_revision) all.next = { next_revision: page.next_revision, next_sub: page.next_sub };
    if (!page.more || all.changes.length >= known.changes.length + PAGE) break;
  }
  return all;
}

const NOTHING = { changes: [], gaps: [], renewals: 0 };

function Summary({ change }) {
  const link = change.is_deletion && change.is_object && html` <a href="${recoverLink(fromBase64(change.key))}?deleted=${change.revision},${change.written_at ?? 0}">Recover</a>`;
  return html`<span class=${change.is_deletion ? "summary deleted" : "summary"}><${Lines} text=${change.summary ?? ""} /></span>${link}`;
}

/** The time of day, with the date unless it is today. */
const time = (ms) => date(ms).replace(date(Date.now()).slice(0, 11), "");

const COLUMNS = [
  { name: "Time", cell: ({ written_at: at }) => Number(at) > 0 && html`<time title=${date(at)}>${time(at)}</time>` },
  { name: "Revision", kind: "number", cell: ({ revision }) => number(revision) },
  {
    name: "Key and change",
    kind: "wide",
    cell: (change) => html`
      <a class="key" href="${keyLink(fromBase64(change.key))}?history=${change.revision}"><${Bytes} bytes=${fromBase64(change.key)} /></a>
      <div><${Summary} change=${change} /></div>`,
  },
  { name: "Field manager", cell: ({ manager = "" }) => html`<${Bytes} bytes=${fromText(manager)} />` },
  { name: "Size", kind: "number", cell: (change) => !change.is_deletion && size(change.bytes) },
];

function List({ filter }) {
  const { data: first, error, isSearching } = useSearch((withBackup, signal) => extend(NOTHING, { ...filter, with_backup: withBackup }, signal));
  const [isBusy, setBusy] = useState(false);
  const [extended, setExtended] = useState(null);
  const data = extended ?? first;
  if (!data) return html`<${Failure} error=${error} />`;
  const more = async () => {
    setBusy(true);
    await attempt(async () => setExtended(await extend(data, { ...filter, with_backup: true })));
    setBusy(false);
  };
  return html`
    <${Failure} error=${error} />
    <${Coverage} data=${data} isSearching=${isSearching} />
    <${Table} label="Changes" columns=${COLUMNS} rows=${data.changes}
      empty=${data.more || data.gaps.length ? "No changes found so far." : "No changes in this time range."} />
    <div class="toolbar">
      <button disabled=${isBusy || isSearching} onClick=${more}>${data.more ? "Load more" : "Check for new changes"}</button>
      ${data.renewals > 0 && html`<span class="quiet">${plural(data.renewals, "Lease renewal")} hidden.</span>`}
    </div>`;
}

function Search() {
  const [values, setValues] = useState(() => ({ since: timeValue(Date.now() - DEFAULT_PERIOD_MS), searches: 0 }));
  const onSubmit = (event) => {
    event.preventDefault();
    setValues({ ...Object.fromEntries(new FormData(event.target)), searches: values.searches + 1 });
  };
  const filter = {
    prefix: toBase64(fromText(values.prefix ?? "")),
    since: moment(values.since),
    until: moment(values.until, 999),
    filter: objectFilter(values),
    only_deletions: Boolean(values.deletions),
    with_renewals: Boolean(values.renewals),
  };
  return html`
    <${Heading} title="Changes" note="All writes in a time range, oldest first.">
      <a class="button" href="#/deletions">Deletions</a>
      <a class="button" href="#/changes/recover">Recover Kubernetes objects</a>
    <//>
    <form class="fields filter" onSubmit=${onSubmit}>
      <label class="field">Prefix<input name="prefix" class="key" placeholder="all keys" autocomplete="off" spellcheck=${false} /></label>
      <${ObjectFields} />
      <${TimeField} label="Since" name="since" value=${values.since} />
      <${TimeField} label="Until" name="until" />
      <label class="check"><input type="checkbox" name="deletions" /> Deletions only</label>
      <label class="check"><input type="checkbox" name="renewals" /> Include Lease renewals</label>
      <button class="primary">Search</button>
    </form>
    <${List} key=${values.searches} filter=${filter} />`;
}

export const Changes = ({ rest }) => (rest.startsWith("recover") ? html`<${Recover} key=${rest} rest=${rest} />` : html`<${Search} />`);
