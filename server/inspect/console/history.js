// The versions of a key, what each of them changed, and a way back.

import { call } from "./api.js";
import { fromBase64, toBase64, toText } from "./bytes.js";
import { swap } from "./editor.js";
import { number, size } from "./format.js";
import { confirmBypass, hasObject, recoverLink } from "./kubernetes.js";
import { attempt, Failure, keyLink, mayWrite, say, Time } from "./parts.js";
import { BackupProblems, Searching, useBackup } from "./search.js";
import { useLive } from "./state.js";
import { Lines } from "./text.js";
import { Comparison, Value } from "./value.js";
import { html, useMemo, useRef, useState } from "./vendor/preact.js";

const PAGE = 50;
/** Calls for one page from the backup. Each searches the time between two full copies. */
const MAX_BACKUP_CALLS = 4;
/** The number of fields that the label of a JSON value names. */
const MAX_FIELDS = 3;

/** A page of versions, and as `following` the one before them, with which the last is compared. */
async function load(name, before, signal) {
  const request = { key: toBase64(name), before_revision: before, limit: PAGE + 1, with_summaries: true };
  const response = await call("/v3/inspect/history", request, signal);
  const versions = (response.versions ?? []).map((one) => ({ ...one, value: fromBase64(one.value) }));
  // Large values end a page early.
  const following = versions.length > (response.more ? 1 : PAGE) ? versions.pop() : undefined;
  return { versions, following, more: Boolean(response.more || following) };
}

/** Continues the versions of `known` from the backup. Without any, it begins with `wanted`. */
async function extendFromBackup(name, known, wanted, signal) {
  let { versions, next, problems = [] } = known;
  // Each page repeats the last version, which only then gets its time and its label.
  next ??= Number(versions.at(-1)?.revision ?? wanted ?? -1) + 1;
  for (let calls = 0; calls < MAX_BACKUP_CALLS; calls++) {
    const request = { key: toBase64(name), before_revision: next, limit: PAGE, with_summaries: true, from_backup: true };
    const page = await call("/v3/inspect/history", request, signal);
    const older = (page.versions ?? []).map((one) => ({ ...one, value: fromBase64(one.value), isCompacted: true }));
    const last = versions.at(-1);
    if (last && older[0]?.revision === last.revision) versions = versions.with(-1, { ...last, ...older.shift(), isCompacted: last.isCompacted });
    versions = versions.concat(older);
    problems = [...new Set(problems.concat(page.backup?.problems ?? []))];
    next = page.next_before_revision;
    if (!next || older.length) break;
  }
  return { ...known, versions, next, problems, isAtStart: !next };
}

/** Continues `page` with the versions of `held`, unless there would be a hole between them. */
function join(page, held) {
  const at = held?.versions.findIndex((one) => one.revision === page.following?.revision) ?? -1;
  return at < 0 ? page : { ...held, versions: [...page.versions, ...held.versions.slice(at)] };
}

/** The newest versions; or the page that begins with the version `wanted`, if it is older. */
async function loadFirst(name, { wanted, held }, signal) {
  const page = join(await load(name, undefined, signal), held);
  const mayBeOlder = wanted && page.more && Number(wanted) < Number(page.versions.at(-1).revision);
  const older = mayBeOlder && (await load(name, Number(wanted) + 1, signal));
  const isOlder = older?.versions?.[0]?.revision === wanted;
  return { ...(isOlder ? older : page), isOlder };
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

function summary(version, older) {
  if (version.is_deletion) return "deleted";
  if (!older || older.is_deletion) return version.version === "1" ? "created" : size(version.value.length);
  const fields = version.summary ?? changedFields(older.value, version.value);
  if (fields) return fields;
  const grown = version.value.length - older.value.length;
  return grown ? `${grown > 0 ? "+" : "−"}${size(Math.abs(grown))}` : "same size";
}

function Label({ version, older }) {
  const text = useMemo(() => summary(version, older), [version, older]);
  return html`<span title=${text}><${Lines} text=${text} /></span>`;
}

/** Creates a deleted key again, unless it had a lease or a TTL. */
async function undelete(name, version, isObject) {
  const request = { key: toBase64(name), to_revision: version.revision, bypass_kubernetes: isObject };
  const preview = await call("/v3/inspect/undo", request);
  // The user saw a deleted key, so one that exists again must not be overwritten.
  const existsAgain = !preview.keys || preview.keys[0].now;
  const response = existsAgain ? {} : await call("/v3/inspect/undo", { ...request, shown_revision: preview.header.revision });
  const reason = response.keys?.[0]?.left_out ?? "another client changed the key";
  if (!response.is_done) throw new Error(`nothing was written: ${reason}.`);
}

/** Refuses to overwrite a key that may be a lock, as `undo` does. */
async function checkNotLeased(name, version, current) {
  // Only the member knows v2 TTLs.
  const request = { key: toBase64(name), to_revision: version.revision };
  const preview = await call("/v3/inspect/undo", request).catch(() => ({}));
  if (preview.keys?.[0]?.left_out || [version, current].some(({ lease = "0" }) => lease !== "0")) {
    throw new Error("nothing was written: the key has or had a lease or TTL and may be a lock. Use `quoratectl undo --with-leased-keys`.");
  }
}

async function restore(name, version, current, onChanged) {
  if (current) await checkNotLeased(name, version, current);
  const isObject = await hasObject(version.value, current?.value);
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
export function History({ name, linked = null, current, onChanged }) {
  const revision = current?.mod_revision ?? "0";
  const [chosen, setChosen] = useState(linked);
  const [resets, setResets] = useState(0);
  const shown = useRef({ wanted: linked });
  const { data: first, error } = useLive((signal) => loadFirst(name, shown.current, signal), [name, revision, resets]);
  const [extended, setExtended] = useState(null);
  const [isWhole, setWhole] = useState(false);
  const [isBusy, setBusy] = useState(false);
  const [isRestoring, setRestoring] = useState(false);
  const backup = useBackup();
  const isCompacted = Boolean(backup && first) && (linked ? !first.versions.some((one) => one.revision === linked) : first.versions.every((one) => one.is_deletion));
  const start = { versions: linked ? [] : first?.versions, isOlder: Boolean(linked) };
  const old = useLive(async (signal) => isCompacted && extendFromBackup(name, start, linked, signal), [name, isCompacted]);
  if (!first) return html`<${Failure} error=${error} />`;
  if (isCompacted && !old.data && !old.error) return html`<${Searching} />`;
  const base = isCompacted && old.data && (old.data.versions.length || !linked) ? old.data : first;
  const data = extended?.base === base ? extended : base;
  const searchBackup = async () => {
    setBusy(true);
    await attempt(async () => setExtended({ ...(await extendFromBackup(name, data)), base }));
    setBusy(false);
  };
  const backupButton = backup && !data.more && !data.isAtStart && html`
    <button disabled=${isBusy} onClick=${searchBackup}>${isBusy ? "Searching…" : "Search backup"}</button>`;
  const problems = html`<${Failure} error=${old.error} /><${BackupProblems} problems=${data.problems} />`;
  shown.current = { wanted: chosen, held: data };
  const showNewest = () => {
    setChosen(null);
    setResets(resets + 1);
  };
  const { versions } = data;
  if (!versions.length) {
    return html`${problems}<p class="empty">No history found. This key never existed, or its history has been compacted. ${backupButton}</p>`;
  }
  const at = Math.max(0, versions.findIndex((version) => version.revision === chosen));
  const previous = (index) => versions[index + 1] ?? data.following;
  const [version, before] = [versions[at], previous(at)];
  const more = async () => {
    const page = await load(name, versions.at(-1).revision);
    setExtended({ ...data, ...page, base, versions: [...versions, ...page.versions] });
  };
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
        ${data.isOlder && html`<li><a href="${keyLink(name)}?history" onClick=${showNewest}>Newer versions</a></li>`}
        ${versions.map((one, index) => html`
          <li key=${one.revision}>
            <button aria-pressed=${String(index === at)} onClick=${() => setChosen(one.revision)}>
              <b>${number(one.revision)}</b><${Label} version=${one} older=${previous(index)} /><${Time} ms=${one.written_at} />
            </button>
          </li>`)}
        ${data.more && html`<li><button onClick=${() => attempt(more)}>Older versions</button></li>`}
        ${backupButton && html`<li>${backupButton}</li>`}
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
        <${Version} version=${version} before=${before} isWhole=${isWhole} />
      </div>
    </div>`;
}

function Version({ version, before, isWhole }) {
  if (version.is_deletion) return html`<p class="empty">The key was deleted at this revision.</p>`;
  const older = before && !before.is_deletion ? before.value : "";
  if (isWhole || !(older || version.value)) return html`<${Value} bytes=${version.value} revision=${version.revision} />`;
  if (!before && version.version !== "1") {
    return html`
      <p class="notice">The previous version has been compacted. Showing the full value.</p>
      <${Value} bytes=${version.value} revision=${version.revision} />`;
  }
  return html`<${Comparison} older=${older} newer=${version.value} revision=${version.revision} />`;
}
