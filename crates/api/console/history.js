// The versions of a key, what each of them changed, and a way back.

import { call } from "./api.js";
import { fromBase64, toBase64 } from "./bytes.js";
import { swap } from "./editor.js";
import { number, size } from "./format.js";
import { confirmBypass, hasObject, recoverLink } from "./kubernetes.js";
import { attempt, Failure, keyLink, mayWrite, say, Time } from "./parts.js";
import { useLive } from "./state.js";
import { Comparison, Value } from "./value.js";
import { html, useRef, useState } from "./vendor/preact.js";

const PAGE = 50;

/** A page of versions, and as `following` the one before them, with which the last is compared. */
async function load(name, before, signal) {
  const request = { key: toBase64(name), before_revision: before, limit: PAGE + 1 };
  const response = await call("/v3/inspect/history", request, signal);
  const versions = (response.versions ?? []).map((one) => ({ ...one, value: fromBase64(one.value) }));
  // Large values end a page early.
  const following = versions.length > (response.more ? 1 : PAGE) ? versions.pop() : undefined;
  return { versions, following, more: Boolean(response.more || following) };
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
  return { ...(isOlder ? older : page), newest: page.versions[0], isOlder };
}

function summary(version, older) {
  if (version.is_deletion) return "deleted";
  if (!older || older.is_deletion) return version.version === "1" ? "created" : size(version.value.length);
  const grown = version.value.length - older.value.length;
  return grown ? `${grown > 0 ? "+" : "−"}${size(Math.abs(grown))}` : "same size";
}

/** Creates a deleted key again, with its lease, unless it would never expire. */
async function undelete(name, version, newest, isObject) {
  const { is_done: isDone, keys = [] } = await call("/v3/inspect/undo", {
    key: toBase64(name),
    to_revision: version.revision,
    shown_revision: newest.revision,
    bypass_kubernetes: isObject,
  });
  const reason = keys[0]?.left_out ?? "the key was changed meanwhile";
  if (!isDone) throw new Error(`nothing was written: ${reason}.`);
}

async function restore(name, version, newest, current, onChanged) {
  const isObject = await hasObject(version.value, current?.value);
  if (isObject && !(await confirmBypass("restore", recoverLink(name, version.revision)))) return;
  if (!current) {
    await undelete(name, version, newest, isObject);
  } else if (await swap(name, version.value, current.mod_revision, current.lease)) {
    throw new Error("the key was changed meanwhile. Look at its new value first.");
  }
  say(`Restored the value of revision ${number(version.revision)}.`);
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
  if (!first) return html`<${Failure} error=${error} />`;
  const data = extended?.first === first ? extended : first;
  shown.current = { wanted: chosen, held: data };
  const showNewest = () => {
    setChosen(null);
    setResets(resets + 1);
  };
  const { versions } = data;
  if (!versions.length) {
    return html`<p class="empty">Nothing is known about this key: it never existed, or its history is compacted.</p>`;
  }
  const at = Math.max(0, versions.findIndex((version) => version.revision === chosen));
  const previous = (index) => versions[index + 1] ?? data.following;
  const [version, before] = [versions[at], previous(at)];
  const more = async () => {
    const page = await load(name, versions.at(-1).revision);
    setExtended({ ...data, ...page, first, versions: [...versions, ...page.versions] });
  };
  const canRestore = mayWrite && !version.is_deletion && version.value !== current?.value;
  return html`
    ${chosen && version.revision !== chosen && html`<p class="notice">The version of revision ${number(chosen)} is compacted. This is the newest one.</p>`}
    <div class="history">
      <ol class="versions" aria-label="Versions">
        ${data.isOlder && html`<li><a href="${keyLink(name)}?history" onClick=${showNewest}>Newer versions</a></li>`}
        ${versions.map((one, index) => html`
          <li key=${one.revision}>
            <button aria-pressed=${String(index === at)} onClick=${() => setChosen(one.revision)}>
              <b>${number(one.revision)}</b><span>${summary(one, previous(index))}</span><${Time} ms=${one.written_at} />
            </button>
          </li>`)}
        ${data.more && html`<li><button onClick=${() => attempt(more)}>Older versions</button></li>`}
      </ol>
      <div class="version">
        <div class="toolbar">
          <div class="choice" role="group" aria-label="Show">
            <button aria-pressed=${String(!isWhole)} onClick=${() => setWhole(false)}>Changes</button>
            <button aria-pressed=${String(isWhole)} onClick=${() => setWhole(true)}>Whole value</button>
          </div>
          ${canRestore && html`
            <button class="primary" onClick=${() => attempt(() => restore(name, version, data.newest, current, onChanged))}>Restore this version</button>`}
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
      <p class="notice">The version before this one is compacted, so this is the whole value.</p>
      <${Value} bytes=${version.value} revision=${version.revision} />`;
  }
  return html`<${Comparison} older=${older} newer=${version.value} revision=${version.revision} />`;
}
