// The Changes page: one row for each change, the newest first, with its diff and its undo.
//
// Routine writes are left out or folded, but a busy cluster can still fill any list with updates.
// So the latest deletions get a table of their own, in which those of a queue are one row.

import { call } from "./api.js";
import { AsOf } from "./as-of.js";
import { fromBase64, fromText, toBase64 } from "./bytes.js";
import { filterLink, parseFilter } from "./changes-filter.js";
import { Incidents } from "./deletions.js";
import { date, number, plural } from "./format.js";
import { KeyDiffs } from "./key-diffs.js";
import { recoverLink } from "./kubernetes.js";
import { notableDeletions } from "./notable.js";
import { Failure, Heading, keyLink, mayWrite, Table } from "./parts.js";
import { Recover } from "./recover.js";
import { hasKeys } from "./rights.js";
import {
  Command, Coverage, HOUR_MS, moment, ObjectFields, objectFilter, queueBackupSearch, Stale,
  TimeField, Untimed,
} from "./search.js";
import { useLive, usePages } from "./state.js";
import { Bytes, fromField, Lines, plain } from "./text.js";
import { undoCommand, UndoDialog } from "./undo.js";
import { html, useLayoutEffect, useRef, useState } from "./vendor/preact.js";

const KUBERNETES = "/registry/";
const PAGE = 100;
/** Calls for one page. A call ends early if it finds few changes in many revisions. */
const MAX_CALLS = 50;
/** Of these, the calls that read the backup. Each searches one full copy and its log. */
const MAX_BACKUP_CALLS = 4;
const MAX_DIFF_KEYS = 100;
/** The table of deletions has this many rows, chosen among the latest ones of this period. */
const DELETION_ROWS = 5;
const DELETION_CANDIDATES = 2000;
const DELETION_PERIOD_MS = 24 * HOUR_MS;
/** Its search ends after this many calls, of about 130,000 writes each. */
const MAX_DELETION_CALLS = 8;
/** The rows of the list that are visible without scrolling. */
const VISIBLE_ROWS = 5;

const HIDDEN_LABELS = {
  unchanged: "that changed no value",
  leased: "of keys with a lease or TTL",
  objects: "of Kubernetes objects",
  renewals: "that renewed a Kubernetes Lease",
};
const NO_RESULT = { revisions: [], gaps: [], hidden: {} };

function addPage(result, page) {
  const { revisions = [], continued_rows: continuedRows = [], gaps = [], hidden = {} } = page;
  const continued = new Map(continuedRows.map((row) => [row.revision, row]));
  const rows = result.revisions.map((row) => continued.get(row.revision) ?? row);
  const totals = Object.keys(HIDDEN_LABELS).map((name) =>
    [name, (result.hidden[name] ?? 0) + Number(hidden[name] ?? 0)]);
  return {
    revisions: rows.concat(revisions),
    gaps: result.gaps.concat(gaps),
    hidden: Object.fromEntries(totals),
    untimedRevision: page.untimed_revision ?? result.untimedRevision,
    isStale: result.isStale || page.is_stale,
    backup: result.backup?.problems ? result.backup : page.backup ?? result.backup,
    next: page.next_revision,
    foldState: page.fold_state,
    isBackupNext: page.is_backup_next,
  };
}

/** Adds up to `count` rows to `previous`. */
async function* search(filter, count, previous, signal, maxCalls = MAX_CALLS) {
  const maxRows = previous.revisions.length + count;
  let result = previous;
  let backupCalls = 0;
  for (let calls = 0; calls < maxCalls && backupCalls < MAX_BACKUP_CALLS; calls++) {
    const limit = maxRows - result.revisions.length;
    const request = { with_backup: true, ...filter, next_revision: result.next, fold_state: result.foldState, limit };
    const load = () => call("/v3/inspect/revisions", request, signal);
    const page = await (result.isBackupNext ? queueBackupSearch(load) : load());
    if (page.backup) backupCalls += 1;
    result = addPage(result, page);
    yield result;
    if (!result.next || result.revisions.length >= maxRows) return;
    // Searching further would delay the diff or the undo of these rows.
    if (page.backup && page.revisions) return;
    // The history of a busy cluster takes several calls, and its backup would take minutes.
    if (calls > 0 && !page.backup && result.isBackupNext && result.revisions.length > 0) return;
  }
}

const keyCount = ({ created = 0, updated = 0, deleted = 0 }) => Number(created) + Number(updated) + Number(deleted);

/** A row with the steps of an undo or a bulk write is reverted as a whole. */
function undoTarget({ revision, undo, has_hidden_keys: hasHiddenKeys }, filter) {
  const prefix = fromBase64(filter.prefix);
  const subject = undo ? { reverts: [{ shown: undo.shown_revision, id: undo.operation_id }] } : { revision };
  return { ...subject, prefix, hasHiddenKeys: hasHiddenKeys && !prefix };
}

/** A row with several deletions in one folder has no undo, because they may be unrelated. */
const isQueue = ({ undo, folded, deleted }) => Boolean(folded && deleted && !undo);

function foldedWrites(row) {
  if (isQueue(row)) return plural(row.folded.count, "deletion");
  return plural(row.folded.count, row.undo ? "step" : "update");
}

/** The page that has a row for each deletion of a queue. */
function queueLink(row, values) {
  const folder = fromBase64(row.key);
  const prefix = folder.startsWith(values.prefix) ? folder : values.prefix;
  return filterLink({ ...values, prefix, deletions: true, routine: true });
}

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
    ${row.folded && html`<p class="quiet">Showing the last of ${foldedWrites(row)}.</p>`}
    ${revision && keyCount(revision) > keyCount(row) && html`<p class="notice">This revision also changed keys that your filters hide. Undo includes them.</p>`}
    ${revision && html`<${KeyDiffs} diffs=${(revision.keys ?? []).map(diffOf)} total=${keyCount(revision)} />`}
    ${!isQueue(row) && html`<${Command} text=${undoCommand(undoTarget(row, filter))} />`}`;
}

function Summary({ row, toggle }) {
  const summary = html`
    <button ...${toggle}>
      <span class=${row.deleted ? "summary deleted" : "summary"}>
        <${Lines} text=${row.summary ?? "updated"} />
      </span>
    </button>
    ${row.folded && html`
      ${" "}<small>
        (${foldedWrites(row)} since revision ${number(row.folded.first_revision)})
      </small>`}
    ${row.has_hidden_keys && html`${" "}<small>(and keys that you may not read)</small>`}`;
  if (keyCount(row) > 1) return summary;
  const key = fromBase64(row.key);
  return html`
    <a class="key" href="${keyLink(key)}?history=${row.revision}"><${Bytes} bytes=${key} /></a>
    <div>${summary}${row.deleted && row.is_object && html` <a href="${recoverLink(key)}?deleted=${row.revision},${row.written_at ?? 0}">Recover</a>`}</div>`;
}

/** The time of day, with the date unless it is today. */
const time = (ms) => date(ms).replace(date(Date.now()).slice(0, 11), "");

function columns(rows, values, onUndo) {
  const action = (row) => {
    if (isQueue(row)) return html`<a href=${queueLink(row, values)}>Show all</a>`;
    return mayWrite && html`<button aria-label="Undo revision ${row.revision}" onClick=${() => onUndo(row)}>Undo</button>`;
  };
  const optional = (name, field) => rows.some((row) => row[field]) && { name, cell: (row) => row[field] && html`<${Bytes} bytes=${fromText(row[field])} />` };
  return [
    { name: "Change", kind: "wide", cell: (row, toggle) => html`<${Summary} row=${row} toggle=${toggle} />` },
    { name: "Time", cell: ({ written_at: at }) => Number(at) > 0 && html`<time title=${date(at)}>${time(at)}</time>` },
    { name: "Revision", kind: "number", cell: ({ revision }) => number(revision) },
    optional("User", "user"),
    optional("Field manager", "manager"),
    (mayWrite || rows.some(isQueue)) && { name: "", cell: action },
  ].filter(Boolean);
}

/** Says what was searched in vain. */
function emptyText(filter, { next, backup, gaps }) {
  const subject = filter.only_deletions ? "deletions" : "changes";
  const scope = filter.prefix ? ` under ${plain(fromBase64(filter.prefix))}` : "";
  if (next) return `No ${subject} found${scope} so far.`;
  if (gaps?.length) return `No ${subject} found${scope} in the history that is available.`;
  const period = filter.since || filter.until ? " in this time range" : "";
  return `No ${subject} found${scope}${period}. Searched the cluster's history${backup ? " and the backup" : ""}.`;
}

const Rows = ({ label, rows, values, filter, onUndo, empty }) => html`
  <${Table} label=${label} columns=${columns(rows, values, onUndo)} rows=${rows} empty=${empty}
    id=${({ revision }) => revision}
    details=${(row) => html`<${Details} row=${row} filter=${filter} />`} />`;

/** The latest deletions, unless all of them are among the first of the `changes`. */
function Deletions({ values, filter, changes, onUndo }) {
  const since = filter.since ?? { time: (filter.until?.time ?? Date.now()) - DELETION_PERIOD_MS };
  const request = { ...filter, since, only_deletions: true, with_backup: false };
  const load = (previous, signal) =>
    search(request, DELETION_CANDIDATES, previous, signal, MAX_DELETION_CALLS);
  const { data, error } = usePages(load, NO_RESULT);
  const rows = notableDeletions(data.revisions, DELETION_ROWS);
  if (error) return html`<h2>Recent deletions</h2><${Failure} error=${error} /><h2>Recent changes</h2>`;
  const lastVisible = Number(changes.slice(0, VISIBLE_ROWS).at(-1)?.revision ?? 0);
  return rows.some(({ revision }) => Number(revision) < lastVisible) && html`
    <h2>Recent deletions</h2>
    <${Rows} label="Recent deletions" rows=${rows} values=${values} filter=${filter} onUndo=${onUndo} />
    <h2>Recent changes</h2>`;
}

function Hidden({ hidden, onShow }) {
  const counts = Object.entries(hidden).filter(([, count]) => count > 0);
  const phrases = counts.map(([name, count]) => `${plural(count, "write")} ${HIDDEN_LABELS[name]}`);
  return counts.length > 0 && html`
    <p class="quiet">
      Not listed: ${phrases.join(", ")}. <button onClick=${onShow}>Show</button>
    </p>`;
}

function List({ values, onUndo, onShowHidden }) {
  const filter = filterOf(values);
  const { data, error, isBusy, more } = usePages((previous, signal) => search(filter, PAGE, previous, signal), NO_RESULT);
  const { data: hasLiveObjects } = useLive(hasKeys(KUBERNETES), []);
  const hasObjects = hasLiveObjects || data.revisions.some((row) => row.is_object);
  const includesObjects = KUBERNETES.startsWith(fromBase64(filter.prefix));
  const moreLabel = data.isBackupNext ? "Search backup" : "Load more";
  return html`
    ${filter.only_deletions && hasObjects && includesObjects && html`<${Incidents} filter=${filter} /><h2>All deletions</h2>`}
    ${data.isStale && html`<${Stale} />`}
    ${!filter.only_deletions && html`
      <${Deletions} values=${values} filter=${filter} changes=${data.revisions} onUndo=${onUndo} />`}
    <${Hidden} hidden=${data.hidden} onShow=${onShowHidden} />
    <${Rows} label="Changes" rows=${data.revisions} values=${values} filter=${filter} onUndo=${onUndo}
      empty=${isBusy ? "Searching…" : !error && emptyText(filter, data)} />
    <${Failure} error=${error} />
    <${Coverage} data=${data} isSearching=${isBusy && data.isBackupNext} />
    ${!data.next && html`<${Untimed} revision=${data.untimedRevision} />`}
    ${(data.next || error) && html`
      <button disabled=${isBusy} onClick=${more}>${error ? "Retry" : moreLabel}</button>`}`;
}

function filterOf(values) {
  const filter = objectFilter(values);
  const selectsObjects = filter.namespace || filter.kind || values.prefix.startsWith(KUBERNETES);
  return {
    prefix: toBase64(values.prefix),
    since: moment(values.since),
    until: moment(values.until, 999),
    filter,
    only_deletions: Boolean(values.deletions),
    without_objects: !values.objects && !values.deletions && !selectsObjects,
    without_routine: !values.routine,
    with_renewals: Boolean(values.routine),
    fold: !values.routine,
    fold_deletions: true,
  };
}

/** `rest` has the filter: see `parseFilter`. */
function Search({ rest }) {
  const values = parseFilter(rest);
  const [searches, setSearches] = useState(0);
  const [target, setTarget] = useState(null);
  const refresh = () => setSearches((count) => count + 1);
  const onSubmit = (event) => {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.target));
    const link = filterLink({ ...fields, prefix: fromField(fields.prefix, values.prefix) });
    if (link === filterLink(values)) refresh();
    else location.replace(link);
  };
  const form = useRef();
  useLayoutEffect(() => {
    for (const [name, value] of Object.entries({ ...values, prefix: plain(values.prefix) })) {
      form.current.elements[name][typeof value === "boolean" ? "checked" : "value"] = value;
    }
    setTarget(null);
  }, [rest]);
  const showHidden = () => {
    form.current.elements.objects.checked = true;
    form.current.elements.routine.checked = true;
    form.current.requestSubmit();
  };
  const checkbox = (name, label) => html`
    <label class="check"><input type="checkbox" name=${name} onChange=${(event) => event.target.form.requestSubmit()} /> ${label}</label>`;
  return html`
    <${Heading} title="Changes" note="Newest first. Expand a change to see its diff and the command that undoes it.">
      <a class="button" href="#/changes/recover">Recover Kubernetes objects</a>
    <//>
    <form ref=${form} class="fields filter" onSubmit=${onSubmit}>
      <label class="field">Prefix<input name="prefix" class="key" placeholder="all keys" autocomplete="off" spellcheck=${false} /></label>
      <${ObjectFields} />
      <${TimeField} label="Since" name="since" />
      <${TimeField} label="Until" name="until" />
      ${checkbox("deletions", "Deletions only")}
      ${checkbox("objects", "Include Kubernetes objects")}
      ${checkbox("routine", "Include routine writes")}
      <button class="primary">Search</button>
    </form>
    <${AsOf} key="time ${rest} ${searches}" onRefresh=${refresh} />
    <${List} key="${rest} ${searches}" values=${values} onShowHidden=${showHidden}
      onUndo=${(row) => setTarget(undoTarget(row, filterOf(values)))} />
    ${target && html`<${UndoDialog} key="dialog" target=${target} onWritten=${refresh} onClose=${() => setTarget(null)} />`}`;
}

export const Changes = ({ rest }) => (rest.startsWith("recover") ? html`<${Recover} key=${rest} rest=${rest} />` : html`<${Search} rest=${rest} />`);
