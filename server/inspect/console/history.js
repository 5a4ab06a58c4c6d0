// The versions of a key, what each of them changed, and a way back.

import { call } from "./api.js";
import { fromBase64, toBase64, toText } from "./bytes.js";
import { id, number, size } from "./format.js";
import { confirmBypass, hasObject, recoverLink } from "./kubernetes.js";
import { attempt, confirm, Failure, keyLink, mayWrite, say, Time } from "./parts.js";
import { expires, expiryText, swap } from "./row.js";
import { BackupProblems, queueBackupSearch, Searching } from "./search.js";
import { useLive, usePages } from "./state.js";
import { Lines, plain } from "./text.js";
import { Comparison, Value } from "./value.js";
import { html, useEffect, useMemo, useState } from "./vendor/preact.js";

const PAGE = 50;
/** Calls for one page from the backup. Each searches the time between two full copies. */
const MAX_BACKUP_CALLS = 4;
/** The number of fields that the label of a JSON value names. */
const MAX_FIELDS = 3;

const NO_HISTORY = { writes: [], problems: [] };

/** Reads a page of a key's writes. `options`: further fields of the `RevisionsRequest`. */
export function readWrites(name, options, signal) {
  const request = { prefix: toBase64(name), is_single_key: true, with_renewals: true, limit: PAGE };
  return call("/v3/inspect/revisions", { ...request, key_limit: 1, ...options }, signal);
}

const decoded = (version) => version && { ...version, value: fromBase64(version.value) };

/** The version that each row has written, with the one `before` it. */
const writesOf = ({ revisions = [], backup }) => revisions.map((row) => ({
  ...decoded(row.keys[0].after ?? { is_deletion: true }),
  revision: row.revision,
  written_at: row.written_at,
  before: decoded(row.keys[0].before),
  summary: row.is_object && row.summary,
  isCompacted: Boolean(backup),
}));

/** Adds the next page to a history. */
async function extend(name, history, signal) {
  const load = () => readWrites(name, { next_revision: history.next, with_backup: true }, signal);
  const page = await (history.isBackupNext ? queueBackupSearch(load) : load());
  // The header's revision may be later than the state that the page was read from.
  const newest = page.revisions?.[0] ?? page.compacted_version ?? page.header;
  return {
    ...history,
    revision: history.revision ?? newest.revision,
    writes: history.writes.concat(writesOf(page)),
    compactedVersion: history.compactedVersion ?? decoded(page.compacted_version),
    problems: [...new Set(history.problems.concat(page.backup?.problems ?? []))],
    next: page.next_revision,
    isBackupNext: page.is_backup_next,
  };
}

/** The writes, and the version before them if its write is compacted. */
function versionsOf({ writes, compactedVersion, next, isBackupNext }) {
  if (next && !isBackupNext) return writes;
  const last = writes.at(-1);
  if (!last) return compactedVersion ? [compactedVersion] : [];
  // The cluster can no longer read the revision that wrote this version.
  return last.before ? [...writes, { ...last.before, readableAt: last.revision - 1 }] : writes;
}

const hasVersion = (history, revision) =>
  versionsOf(history).some((version) => version.revision === revision);

/** Adds pages until one has a write. In the backup, most may be empty. */
async function* findOlder(name, previous, signal) {
  let history = previous;
  for (let calls = 0; calls < MAX_BACKUP_CALLS && history.next; calls++) {
    history = await extend(name, history, signal);
    yield history;
    if (history.writes.length > previous.writes.length) return;
  }
}

/** Finds the newest versions, or else those from the revision `linked` back. */
async function* findFirst(name, linked, signal) {
  const newest = await extend(name, NO_HISTORY, signal);
  if (linked && newest.next && !hasVersion(newest, linked)) {
    yield { ...NO_HISTORY, isBackupNext: newest.isBackupNext };
    let older = { ...NO_HISTORY, next: linked, isOlder: true };
    for await (const history of findOlder(name, older, signal)) older = history;
    yield hasVersion(older, linked) ? older : { ...newest, problems: older.problems };
    return;
  }
  yield newest;
  const hasValue = versionsOf(newest).some((version) => !version.is_deletion);
  if (!hasValue) yield* findOlder(name, newest, signal);
}

/** The `writes` since a history was read; null if they do not fit into a page. */
function useNewerWrites(name, { revision, isOlder }, current) {
  const load = async (signal) => {
    if (!revision) return null;
    const page = await readWrites(name, { since: { revision: Number(revision) + 1 } }, signal);
    return { writes: page.next_revision || page.gaps ? null : writesOf(page) };
  };
  const { data, error, reload } = useLive((signal) => !isOlder && load(signal), [revision]);
  useEffect(() => {
    reload();
  }, [current?.mod_revision]);
  if (isOlder) return { writes: null };
  return { writes: data ? data.writes : [], error };
}

/** The top-level fields in which two JSON objects differ. Empty for other values. */
function changedFields(...values) {
  if (!values.every((value) => value.startsWith("{"))) return "";
  try {
    const [before, after] = values.map((value) => JSON.parse(toText(value)));
    const names = Object.keys({ ...before, ...after }).filter((name) => JSON.stringify(before[name]) !== JSON.stringify(after[name]));
    return names.slice(0, MAX_FIELDS).join(", ") + (names.length > MAX_FIELDS ? ", …" : "");
  } catch {
    return "";
  }
}

function summary(version) {
  const older = version.before;
  if (version.is_deletion) return "deleted";
  if (!older) return version.version === "1" ? "created" : size(version.value.length);
  if (older.value === version.value) return older.lease === version.lease ? "same value" : "lease changed";
  const fields = version.summary || changedFields(older.value, version.value);
  if (fields) return fields;
  const grown = version.value.length - older.value.length;
  return grown ? `${grown > 0 ? "+" : "−"}${size(Math.abs(grown))}` : "same size";
}

function Label({ version }) {
  const text = useMemo(() => summary(version), [version]);
  return html`<span title=${text}><${Lines} text=${text} /></span>`;
}

const undoRequest = (name, version) =>
  ({ key: toBase64(name), to_revision: version.readableAt ?? version.revision });

/** Creates a deleted key again, unless it had a lease or a TTL. */
async function undelete(name, version, isObject) {
  const request = { ...undoRequest(name, version), bypass_kubernetes: isObject };
  const preview = await call("/v3/inspect/undo", request);
  // The user saw a deleted key, so one that exists again must not be overwritten.
  const existsAgain = !preview.keys || preview.keys[0].now;
  const response = existsAgain ? {} : await call("/v3/inspect/undo", { ...request, shown_revision: preview.header.revision });
  const reason = response.keys?.[0]?.left_out ?? "another client changed the key";
  if (!response.is_done) throw new Error(`nothing was written: ${reason}.`);
}

const LEASED = "nothing was written: this version had a lease or TTL that the key no longer has, and may be a lock. Use `quoratectl undo --with-leased-keys`.";

/**
 * Returns whether to write the value of `version`. The key keeps its expiry, so the value of an
 * earlier holder of a lock is refused, as `undo` refuses it.
 */
async function confirmExpiry(name, version, current) {
  if (version.lease && version.lease !== current.lease) throw new Error(LEASED);
  if (expires(current)) {
    const text = `Only the value changes: the key still expires ${expiryText(current)}. If the key is a lock, its holder may lose it.`;
    return confirm(`Restore ${plain(name)} to revision ${number(version.revision)}?`, text, "Restore value");
  }
  // Only the member knows whether the version had a v2 TTL. If the version is compacted, its value
  // is written to this permanent key.
  const preview = await call("/v3/inspect/undo", undoRequest(name, version)).catch((error) => {
    if (error.status !== 400) throw error;
    return {};
  });
  if (preview.keys?.[0]?.left_out) throw new Error(LEASED);
  return true;
}

async function restore(name, version, current, onChanged) {
  if (current && !(await confirmExpiry(name, version, current))) return;
  const isObject = await hasObject(name, version.value, current?.value);
  if (isObject && !(await confirmBypass("restore", recoverLink(name, version.revision)))) return;
  if (!current) {
    await undelete(name, version, isObject);
  } else if (await swap(name, version.value, current.mod_revision)) {
    throw new Error("another client changed the key. Review the new value and try again.");
  }
  say(`Restored the value from revision ${number(version.revision)}.`);
  onChanged();
}

/** `linked`: the revision to select at first. */
export function History({ linked, ...props }) {
  const [resets, setResets] = useState(0);
  const reset = () => setResets(resets + 1);
  return html`<${Versions} key=${resets} ...${props} linked=${!resets && linked} reset=${reset} />`;
}

function Versions({ name, linked, current, onChanged, reset }) {
  const [chosen, setChosen] = useState(linked);
  const [isWhole, setWhole] = useState(false);
  const [isRestoring, setRestoring] = useState(false);
  const search = (history, signal) =>
    (history.next ? findOlder(name, history, signal) : findFirst(name, linked, signal));
  const { data, error, isBusy, more } = usePages(search, NO_HISTORY);
  const { writes: newerWrites, error: newerError } = useNewerWrites(name, data, current);
  const versions = [...(newerWrites ?? []), ...versionsOf(data)];
  const moreLabel = data.isBackupNext ? "Search backup" : "Older versions";
  const moreButton = data.next && html`
    <button disabled=${isBusy} onClick=${more}>${isBusy ? "Searching…" : moreLabel}</button>`;
  const problems = html`
    <${Failure} error=${error ?? newerError} /><${BackupProblems} problems=${data.problems} />`;
  if (!versions.length) {
    if (isBusy) return data.isBackupNext && html`<${Searching} />`;
    if (error) return html`${problems}<p><button onClick=${more}>Retry</button></p>`;
    return html`
      ${problems}
      <p class="empty">
        No history found. This key never existed, or its history has been compacted. ${moreButton}
      </p>`;
  }
  const at = Math.max(0, versions.findIndex((version) => version.revision === chosen));
  const version = versions[at];
  const restoreVersion = async () => {
    setRestoring(true);
    await attempt(() => restore(name, version, current, onChanged));
    setRestoring(false);
  };
  const canRestore = mayWrite && !version.is_deletion && version.value !== current?.value;
  return html`
    ${problems}
    ${chosen && version.revision !== chosen && html`<p class="notice">Revision ${number(chosen)} has been compacted. Showing the latest version.</p>`}
    <div class="history">
      <ol class="versions" aria-label="Versions">
        ${!newerWrites && html`
          <li><a href="${keyLink(name)}?history" onClick=${reset}>Newer versions</a></li>`}
        ${versions.map((one, index) => html`
          <li key=${one.revision}>
            <button aria-pressed=${String(index === at)} onClick=${() => setChosen(one.revision)}>
              <b>${number(one.revision)}</b><${Label} version=${one} />
              <${Time} ms=${one.written_at} />
            </button>
          </li>`)}
        ${moreButton && html`<li>${moreButton}</li>`}
      </ol>
      <div class="version">
        <div class="toolbar">
          <div class="choice" role="group" aria-label="View">
            <button aria-pressed=${String(!isWhole)} onClick=${() => setWhole(false)}>Diff</button>
            <button aria-pressed=${String(isWhole)} onClick=${() => setWhole(true)}>Full value</button>
          </div>
          ${version.isCompacted && !version.is_deletion && name.startsWith("/registry/") && html`
            <a class="button" href=${recoverLink(name, version.revision)}>Recover</a>`}
          ${canRestore && html`
            <button class="primary" disabled=${isRestoring} onClick=${restoreVersion}>${isRestoring ? "Restoring…" : "Restore this version"}</button>`}
        </div>
        <${Version} name=${name} version=${version} isWhole=${isWhole} />
      </div>
    </div>`;
}

const leaseName = ({ lease }) => (lease ? id(lease) : "none");

function Version({ name, version, isWhole }) {
  const { before } = version;
  if (version.is_deletion) return html`<p class="empty">The key was deleted at this revision.</p>`;
  const older = before?.value ?? "";
  if (isWhole || !(older || version.value)) return html`<${Value} name=${name} bytes=${version.value} revision=${version.revision} />`;
  if (!before && version.version !== "1") {
    return html`
      <p class="notice">The previous version has been compacted. Showing the full value.</p>
      <${Value} name=${name} bytes=${version.value} revision=${version.revision} />`;
  }
  return html`
    ${before && before.lease !== version.lease && html`<p class="notice">Lease: ${leaseName(before)} → ${leaseName(version)}.</p>`}
    <${Comparison} name=${name} older=${older} newer=${version.value} revision=${version.revision} />`;
}
