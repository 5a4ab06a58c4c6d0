// The dialog of an undo, an import or a folder deletion: a preview, a confirmation, then the write.
//
// Each write names the revision of its preview, so the member refuses to overwrite a change that
// the user has not seen. An operation has:
// - `title`, `action` (its button), and optionally a `note`;
// - `path` and `requests`: the call, and its parts, which have no keys in common;
// - `verb` and `pastVerb`: what it does to a key that gets a value;
// - for an undo, `command(options)`: the equivalent command line.

import { call } from "./api.js";
import { number, plural } from "./format.js";
import { KeyDiffs } from "./key-diffs.js";
import { Alert, Dialog, say } from "./parts.js";
import { Command } from "./search.js";
import { usePages, useUnmountSignal } from "./state.js";
import { html, useRef, useState } from "./vendor/preact.js";

const MAX_LISTED_KEYS = 100;
const NO_PROGRESS = { restored: 0, deleted: 0 };

const sum = (responses, field) => responses.reduce((total, response) => total + Number(response[field] ?? 0), 0);

/** Yields the combined preview of all parts. */
async function* loadPreview({ path, requests }, signal) {
  const parts = [];
  for (const request of requests) parts.push(await call(path, { ...request, limit: MAX_LISTED_KEYS }, signal));
  const keys = parts.flatMap((part) => part.keys ?? []);
  // Skipped keys come first, as they do within each part.
  keys.sort((a, b) => Boolean(b.left_out) - Boolean(a.left_out));
  yield {
    parts,
    keys: keys.slice(0, MAX_LISTED_KEYS),
    restored: sum(parts, "restored"),
    deleted: sum(parts, "deleted"),
    skipped: sum(parts, "left_out"),
    conflicts: sum(parts, "changed_again"),
    objects: sum(parts, "kubernetes_objects"),
    isAtomic: parts.length <= 1 && !parts[0]?.needs_steps,
  };
}

/** Writes what the preview has shown, and yields the totals after each transaction. */
async function* write({ path, requests }, preview, overwrite) {
  let progress = NO_PROGRESS;
  for (const [index, part] of preview.parts.entries()) {
    const request = { ...requests[index], shown_revision: part.header.revision, in_steps: part.needs_steps, limit: 1 };
    if (overwrite) request.overwrite = true;
    do {
      const response = await call(path, request);
      request.next_key = response.next_key;
      progress = {
        restored: sum([progress, response], "restored"),
        deleted: sum([progress, response], "deleted"),
        revision: response.header.revision,
        isComplete: !response.next_key && index === requests.length - 1,
      };
      yield progress;
    } while (request.next_key);
  }
}

/** Such as "Restored 3 keys. Skipped 1 key." */
function resultText(operation, { restored, deleted }, skipped) {
  const counts = [[operation.pastVerb, restored], ["Deleted", deleted], ["Skipped", skipped]];
  const sentences = counts.filter(([, count]) => count > 0).map(([verb, count]) => `${verb} ${plural(count, "key")}.`);
  return sentences.join(" ") || "No keys were changed.";
}

function planText(operation, { restored, deleted, skipped }) {
  if (!restored && !deleted) return skipped || operation.note ? "Nothing to change." : "Nothing to change: the keys are already in this state.";
  const counts = [[operation.verb, restored], ["delete", deleted]];
  const phrases = counts.filter(([, count]) => count > 0).map(([verb, count]) => `${verb} ${plural(count, "key")}`);
  return `This will ${phrases.join(" and ")}.`;
}

function labelOf({ before: target, now, left_out: reason, changed_again: conflict }) {
  if (reason) return `skipped: ${reason}`;
  if (conflict) return `conflict: changed again at revision ${number(conflict)}`;
  if (!target) return "delete";
  return now ? "overwrite" : "create";
}

function Preview({ operation, preview, isBlocked }) {
  const { parts: [first], restored, deleted, skipped, objects } = preview;
  const diffs = preview.keys.map((entry) => ({ key: entry.key, label: labelOf(entry), older: entry.now, newer: entry.before }));
  return html`
    ${isBlocked ? html`
      <p class="notice">
        This change includes ${plural(objects, "Kubernetes object")}, so undoing it here would bypass the API server.
        ${restored + deleted > objects && " To undo the other keys, filter the Changes page by their prefix."}
        ${first.recover_command ? " To recover the objects, run:" : " To change the objects, use kubectl."}
      </p>
      ${first.recover_command && html`<${Command} text=${first.recover_command} />`}` : html`<p><b>${planText(operation, preview)}</b></p>`}
    ${operation.command && html`
      <p class="quiet">Source: ${first.is_from_backup ? "the continuous backup" : "the cluster's history"}, at revision ${number(first.to_revision)}.</p>`}
    ${operation.note && html`<p class="notice">${operation.note}</p>`}
    ${skipped > 0 && html`<p class="notice">${plural(skipped, "key")} will be skipped. The list shows why.</p>`}
    <${KeyDiffs} diffs=${diffs} total=${restored + deleted + skipped} />`;
}

/** The risks that the user must accept before the write. */
function Risks({ preview, options, setOptions }) {
  const checkbox = (name, label) => html`
    <label><input type="checkbox" checked=${options[name]} onChange=${(event) => setOptions({ ...options, [name]: event.target.checked })} /> ${label}</label>`;
  return html`
    ${preview.conflicts > 0 && html`
      <div class="notice">
        Later writes changed ${plural(preview.conflicts, "key")} again.
        ${checkbox("overwrite", "Overwrite the later changes")}
      </div>`}
    ${!preview.isAtomic && html`
      <div class="notice">
        This change is too large for one transaction, so it is not atomic. Clients will see partial results until it finishes.
        ${checkbox("inSteps", "Write in steps")}
      </div>`}`;
}

/** Runs the write. `progress` is null before it begins. */
function useWrite(operation, onWritten, onClose) {
  const [progress, setProgress] = useState(null);
  const [failure, setFailure] = useState(null);
  const isStopped = useRef(false);
  const unmounted = useUnmountSignal();
  const start = async (preview, { overwrite }) => {
    const warn = (event) => event.preventDefault();
    addEventListener("beforeunload", warn);
    let totals = NO_PROGRESS;
    setProgress(totals);
    try {
      for await (totals of write(operation, preview, overwrite)) {
        setProgress(totals);
        // The step in flight is never aborted, so that the totals are exact.
        if (isStopped.current || unmounted.aborted) break;
      }
      if (!totals.isComplete) setFailure("Stopped. The completed steps remain in effect.");
    } catch (error) {
      setFailure(error.isOffline ? `${error.message} The last write may have succeeded.` : error.message);
    }
    removeEventListener("beforeunload", warn);
    const text = `${totals.isComplete ? "" : "Incomplete. "}${resultText(operation, totals, preview.skipped)}`;
    if (totals.isComplete || unmounted.aborted) say(text);
    if (totals.restored + totals.deleted > 0) {
      onWritten({ ...totals, text, isAtomic: preview.isAtomic, previewRevision: preview.parts[0].header.revision });
    }
    if (totals.isComplete) onClose();
  };
  const stop = () => {
    isStopped.current = true;
  };
  return { progress, failure, start, stop };
}

const Progress = ({ count, total }) => html`
  <p role="status">Changed ${number(count)} of ${plural(total, "key")}.</p>
  <progress aria-label="Progress" value=${count} max=${total} />`;

/** One preview, and its write. */
function Attempt({ operation, onWritten, onClose, onRetry }) {
  const { data: preview, error } = usePages((_, signal) => loadPreview(operation, signal), null);
  const [options, setOptions] = useState({ overwrite: false, inSteps: false });
  const { progress, failure, start, stop } = useWrite(operation, onWritten, onClose);
  const errorText = failure ?? error?.message;
  const isWriting = progress && !failure;
  const total = preview ? preview.restored + preview.deleted : 0;
  // An undo refuses Kubernetes objects. The other operations skip them.
  const isBlocked = operation.command && preview?.objects > 0;
  // The writes of other clients after this revision are conflicts in the next attempt.
  const resume = progress && !preview.isAtomic && preview.parts[0].header.revision;
  const isPossible = total > 0 && !isBlocked;
  const isAccepted = isPossible && (!preview.conflicts || options.overwrite) && (preview.isAtomic || options.inSteps);
  return html`
    <${Dialog} title=${operation.title} onClose=${isWriting ? undefined : onClose}>
      <div class="bulk">
        ${!preview && !error && html`<p role="status">Preparing the preview…${operation.command && " This can take minutes if it needs the backup."}</p>`}
        ${preview && !progress && html`<${Preview} operation=${operation} preview=${preview} isBlocked=${isBlocked} />`}
        ${isPossible && !progress && html`<${Risks} preview=${preview} options=${options} setOptions=${setOptions} />`}
        ${progress && html`<${Progress} count=${progress.restored + progress.deleted} total=${total} />`}
        ${errorText && html`<${Alert} text=${errorText} />`}
        ${isPossible && operation.command && html`
          <p class="quiet">${resume ? "To resume after an interruption, run:" : "Equivalent command:"}</p>
          <${Command} text=${operation.command(resume ? { resume } : { overwrite: options.overwrite, resume: operation.requests[0].resumed_revision })} />`}
      </div>
      <footer>
        ${isWriting ? html`<button disabled=${preview.isAtomic} onClick=${stop}>Stop</button>` : html`<button onClick=${onClose}>${progress ? "Close" : "Cancel"}</button>`}
        ${errorText && html`<button class="primary" onClick=${() => onRetry(resume)}>Preview again</button>`}
        ${isPossible && !progress && html`
          <button class=${preview.deleted ? "danger" : "primary"} disabled=${!isAccepted} onClick=${() => start(preview, options)}>${operation.action}</button>`}
      </footer>
    <//>`;
}

/** `onWritten` gets the result of each attempt that has changed keys, even an incomplete one. */
export function BulkDialog({ operation, ...props }) {
  const [{ attempts, requests }, setState] = useState({ attempts: 0, requests: operation.requests });
  const onRetry = (resume) => setState({
    attempts: attempts + 1,
    requests: resume && operation.command ? [{ ...requests[0], resumed_revision: resume }] : requests,
  });
  return html`<${Attempt} key=${attempts} ...${props} operation=${{ ...operation, requests }} onRetry=${onRetry} />`;
}
