// The Changes page: one row for each revision, the newest first, with its diff and its undo.

import { call } from "./api.js";
import { fromBase64, fromText, fromUrl, toBase64 } from "./bytes.js";
import { Incidents } from "./deletions.js";
import { date, number, plural } from "./format.js";
import { KeyDiffs } from "./key-diffs.js";
import { recoverLink } from "./kubernetes.js";
import { Failure, Heading, keyLink, mayWrite, Table } from "./parts.js";
import { Recover } from "./recover.js";
import { hasKeys } from "./rights.js";
import { Command, Coverage, moment, ObjectFields, objectFilter, queueBackupSearch, Stale, TimeField } from "./search.js";
import { useLive, usePages } from "./state.js";
import { Bytes, Lines, plain } from "./text.js";
import { undoCommand, UndoDialog } from "./undo.js";
import { html, useState } from "./vendor/preact.js";

const KUBERNETES = "/registry/";
const PAGE = 100;
/** Calls for one page. A call ends early if it finds few changes in many revisions. */
const MAX_CALLS = 50;
/** Of these, the calls that read the backup. Each searches one full copy and its log. */
const MAX_BACKUP_CALLS = 4;
const MAX_DIFF_KEYS = 100;

const NO_RESULT = { revisions: [], gaps: [], renewals: 0 };

/** Adds up to `count` revisions to `previous`. */
async function* search(filter, count, previous, signal) {
  const maxRows = previous.revisions.length + count;
  let result = previous;
  let backupCalls = 0;
  for (let calls = 0; calls < MAX_CALLS && backupCalls < MAX_BACKUP_CALLS; calls++) {
    const request = { ...filter, with_backup: true, next_revision: result.next, limit: maxRows - result.revisions.length };
    const load = () => call("/v3/inspect/revisions", request, signal);
    const page = await (result.isBackupNext ? queueBackupSearch(load) : load());
    if (page.backup) backupCalls += 1;
    result = {
      revisions: result.revisions.concat(page.revisions ?? []),
      gaps: result.gaps.concat(page.gaps ?? []),
      renewals: result.renewals + Number(page.renewals ?? 0),
      isStale: result.isStale || page.is_stale,
      backup: result.backup?.problems ? result.backup : page.backup ?? result.backup,
      next: page.next_revision,
      isBackupNext: page.is_backup_next,
    };
    yield result;
    if (!result.next || result.revisions.length >= maxRows) return;
    // Searching further would delay the diff or the undo of these rows.
    if (page.backup && page.revisions) return;
  }
}

const keyCount = ({ created = 0, updated = 0, deleted = 0 }) => Number(created) + Number(updated) + Number(deleted);

const undoTarget = ({ revision }, filter) => ({ revision, prefix: fromBase64(filter.prefix) });

function diffOf({ key, before, after }) {
  const diff = { key, older: before, newer: after };
  if (!after) return { ...diff, label: "deleted" };
  return { ...diff, label: before ? "updated" : "created" };
}

/** The diff of a revision, and the command that undoes it. */
function Details({ row, filter }) {
  const at = { revision: row.revision };
  // An undo is limited only by the prefix, so the diff ignores the other filters, too.
  const request = { prefix: filter.prefix, since: at, until: at, key_limit: MAX_DIFF_KEYS, with_renewals: true };
  const { data, error, isBusy } = usePages((previous, signal) => search(request, 1, previous, signal), NO_RESULT);
  const [revision] = data.revisions;
  return html`
    ${isBusy && !data.isBackupNext && html`<p class="quiet">Loading…</p>`}
    <${Failure} error=${error} />
    <${Coverage} data=${data} isSearching=${isBusy && data.isBackupNext} />
    ${revision && keyCount(revision) > keyCount(row) && html`<p class="notice">This revision also changed keys that your filters hide. Undo includes them.</p>`}
    ${revision && html`<${KeyDiffs} diffs=${(revision.keys ?? []).map(diffOf)} total=${keyCount(revision)} />`}
    <${Command} text=${undoCommand(undoTarget(row, filter))} />`;
}

function Summary({ row, toggle }) {
  const summary = html`<button ...${toggle}><span class=${row.deleted ? "summary deleted" : "summary"}><${Lines} text=${row.summary ?? "updated"} /></span></button>`;
  if (keyCount(row) > 1) return summary;
  const key = fromBase64(row.key);
  return html`
    <a class="key" href="${keyLink(key)}?history=${row.revision}"><${Bytes} bytes=${key} /></a>
    <div>${summary}${row.deleted && row.is_object && html` <a href="${recoverLink(key)}?deleted=${row.revision},${row.written_at ?? 0}">Recover</a>`}</div>`;
}

/** The time of day, with the date unless it is today. */
const time = (ms) => date(ms).replace(date(Date.now()).slice(0, 11), "");

function columns(rows, onUndo) {
  const optional = (name, field) => rows.some((row) => row[field]) && { name, cell: (row) => row[field] && html`<${Bytes} bytes=${fromText(row[field])} />` };
  return [
    { name: "Change", kind: "wide", cell: (row, toggle) => html`<${Summary} row=${row} toggle=${toggle} />` },
    { name: "Time", cell: ({ written_at: at }) => Number(at) > 0 && html`<time title=${date(at)}>${time(at)}</time>` },
    { name: "Revision", kind: "number", cell: ({ revision }) => number(revision) },
    optional("User", "user"),
    optional("Field manager", "manager"),
    mayWrite && { name: "", cell: (row) => html`<button aria-label="Undo revision ${row.revision}" onClick=${() => onUndo(row)}>Undo</button>` },
  ].filter(Boolean);
}

/** Says what was searched in vain. */
function emptyText(filter, { next, backup }) {
  const subject = filter.only_deletions ? "deletions" : "changes";
  const scope = filter.prefix ? ` under ${plain(fromBase64(filter.prefix))}` : "";
  if (next) return `No ${subject} found${scope} so far.`;
  const period = filter.since || filter.until ? " in this time range" : "";
  return `No ${subject} found${scope}${period}. Searched the cluster's history${backup ? " and the backup" : ""}.`;
}

function List({ filter, onUndo }) {
  const { data, error, isBusy, more } = usePages((previous, signal) => search(filter, PAGE, previous, signal), NO_RESULT);
  const { data: hasLiveObjects } = useLive(hasKeys(KUBERNETES), []);
  const hasObjects = hasLiveObjects || data.revisions.some((row) => row.is_object);
  const includesObjects = !filter.without_objects && KUBERNETES.startsWith(fromBase64(filter.prefix));
  return html`
    ${filter.only_deletions && hasObjects && includesObjects && html`<${Incidents} filter=${filter} /><h2>All deletions</h2>`}
    ${data.isStale && html`<${Stale} />`}
    <${Table} label="Changes" columns=${columns(data.revisions, onUndo)} rows=${data.revisions} id=${({ revision }) => revision}
      details=${(row) => html`<${Details} row=${row} filter=${filter} />`} empty=${isBusy ? "Searching…" : !error && emptyText(filter, data)} />
    <${Failure} error=${error} />
    <${Coverage} data=${data} isSearching=${isBusy && data.isBackupNext} />
    <div class="toolbar">
      ${(data.next || error) && html`<button disabled=${isBusy} onClick=${more}>${error ? "Retry" : "Load more"}</button>`}
      ${data.renewals > 0 && html`<span class="quiet">${plural(data.renewals, "Lease renewal")} hidden.</span>`}
    </div>`;
}

const filterOf = (values) => ({
  prefix: toBase64(values.prefix),
  since: moment(values.since),
  until: moment(values.until, 999),
  filter: objectFilter(values),
  only_deletions: Boolean(values.deletions),
  with_renewals: Boolean(values.renewals),
  without_objects: Boolean(values.withoutObjects),
});

/** `rest`: `?deletions` or `?prefix=PREFIX` presets a filter. */
function Search({ rest }) {
  const preset = { prefix: fromUrl(rest.split("?prefix=")[1] ?? ""), deletions: rest === "?deletions" };
  const [filter, setFilter] = useState(filterOf(preset));
  const [searches, setSearches] = useState(0);
  const [target, setTarget] = useState(null);
  const refresh = () => setSearches((count) => count + 1);
  const onSubmit = (event) => {
    event.preventDefault();
    const values = Object.fromEntries(new FormData(event.target));
    // The field shows a binary prefix with escapes.
    const prefix = values.prefix === plain(preset.prefix) ? preset.prefix : fromText(values.prefix);
    setFilter(filterOf({ ...values, prefix }));
    refresh();
  };
  const checkbox = (name, label) => html`
    <label class="check"><input type="checkbox" name=${name} defaultChecked=${preset[name]} onChange=${(event) => event.target.form.requestSubmit()} /> ${label}</label>`;
  return html`
    <${Heading} title="Changes" note="Newest first. Expand a change to see its diff and the command that undoes it.">
      <a class="button" href="#/changes/recover">Recover Kubernetes objects</a>
    <//>
    <form class="fields filter" onSubmit=${onSubmit}>
      <label class="field">Prefix<input name="prefix" class="key" defaultValue=${plain(preset.prefix)} placeholder="all keys" autocomplete="off" spellcheck=${false} /></label>
      <${ObjectFields} />
      <${TimeField} label="Since" name="since" />
      <${TimeField} label="Until" name="until" />
      ${checkbox("deletions", "Deletions only")}
      ${checkbox("withoutObjects", "Hide Kubernetes objects")}
      ${checkbox("renewals", "Include Lease renewals")}
      <button class="primary">Search</button>
    </form>
    <${List} key=${searches} filter=${filter} onUndo=${(row) => setTarget(undoTarget(row, filter))} />
    ${target && html`<${UndoDialog} key="dialog" target=${target} onWritten=${refresh} onClose=${() => setTarget(null)} />`}`;
}

export const Changes = ({ rest }) => html`<${rest.startsWith("recover") ? Recover : Search} key=${rest} rest=${rest} />`;
