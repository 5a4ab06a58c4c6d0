// What the pages about the past share: their fields, the search of the backup, and the notices
// about what may be missing.

import { cluster, self } from "./cluster.js";
import { date, number } from "./format.js";
import { say } from "./parts.js";
import { useLive, useStore } from "./state.js";
import { Lines } from "./text.js";
import { html, useRef } from "./vendor/preact.js";

export const HOUR_MS = 3_600_000;

/** A time in the reader's zone. */
export const TimeField = ({ label, name, value }) => html`
  <label class="field">${label}<input name=${name} type="datetime-local" step="1" defaultValue=${value} /></label>`;

/** The value of a `TimeField`. */
export const timeValue = (ms) => date(ms).replace(" ", "T");

/** The `Moment` of a `TimeField`, `ms` after the beginning of its second. */
export const moment = (text, ms = 0) => (text ? { time: Math.max(1, new Date(text).getTime() + ms) } : undefined);

/** The fields of an `ObjectFilter`. */
export const ObjectFields = () => html`
  <label class="field">Namespace<input name="namespace" class="key" size="14" placeholder="all" autocomplete="off" spellcheck=${false} /></label>
  <label class="field">Kind<input name="kind" class="key" size="14" placeholder="all" autocomplete="off" spellcheck=${false} /></label>`;

export const objectFilter = ({ namespace = "", kind = "" }) => ({ namespace: namespace.trim(), kind: kind.trim() });

/** The status of the member's backup, if it has one and the user may read it. */
export const useBackup = () => self(useStore(cluster))?.status?.backup;

let lastBackupSearch = Promise.resolve();

/** A member runs one backup search at a time, and refuses a call that has waited for too long. */
export function queueBackupSearch(search) {
  lastBackupSearch = lastBackupSearch.then(search, search);
  return lastBackupSearch;
}

/**
 * Calls `load(withBackup, signal)` for the member's own history, and again with the backup if a
 * part is compacted. So a slow backup store does not hide the recent past.
 */
export function useSearch(load) {
  const hasBackup = Boolean(useBackup());
  const recent = useLive((signal) => load(false, signal), []);
  // A compacted moment is refused with the status 400.
  const needsBackup = hasBackup && Boolean(recent.data?.gaps?.length || recent.error?.status === 400);
  // `useLive` loads again when the user returns to the tab. That must not repeat a long search.
  const search = useRef(null);
  const all = useLive((signal) => (search.current = needsBackup && (search.current || queueBackupSearch(() => load(true, signal)))), [needsBackup]);
  if (!needsBackup) return recent;
  return { data: all.data || recent.data, error: all.error, isSearching: !all.data && !all.error };
}

export const Searching = () => html`<p class="notice searching" role="status">Searching the backup for compacted history…</p>`;

export const BackupProblems = ({ problems = [] }) => problems.map((text) => html`
  <p class="notice">Could not read part of the backup: <${Lines} text=${text} />.</p>`);

function Gap({ gap: { first_revision: first, last_revision: last }, backup }) {
  const period = first > 0 ? `from revision ${number(first)} to ${number(last)}` : `up to revision ${number(last)}`;
  const advice = html`. To read it from a continuous backup, run quoratectl with <code>--from-backup</code>`;
  return html`<p class="notice">History ${period} has been compacted${backup ? !backup.problems && " and is not in the backup" : advice}.</p>`;
}

export const Stale = () => html`
  <p class="notice">
    Recent writes may be missing because this member has not caught up with the rest of the cluster. Try again, or open the console on another member.
  </p>`;

/** `revision` is the last one without a time, if the period begins before it. */
export const Untimed = ({ revision }) => revision && html`
  <p class="notice">
    The revisions up to ${number(revision)} were imported without their times.
    ${" To list them, clear Since."}
  </p>`;

/** Says what the result of a search may lack. */
export const Coverage = ({ data, isSearching }) => html`
  ${data?.is_stale && html`<${Stale} />`}
  <${Untimed} revision=${data?.untimed_revision} />
  <${BackupProblems} problems=${data?.backup?.problems} />
  ${isSearching ? html`<${Searching} />` : data?.gaps?.map((gap) => html`<${Gap} gap=${gap} backup=${data.backup} />`)}`;

/** A command line to copy. */
export function Command({ text }) {
  const line = useRef();
  const copy = () => {
    getSelection().selectAllChildren(line.current);
    // The Clipboard API needs TLS or localhost.
    say(document.execCommand("copy") ? "Copied." : "Press Ctrl+C or ⌘C to copy.");
  };
  return html`<div class="command"><code ref=${line}><${Lines} text=${text} /></code><button onClick=${copy}>Copy</button></div>`;
}
