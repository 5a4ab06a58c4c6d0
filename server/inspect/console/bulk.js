// The dialog of an undo, an import or a folder deletion: a preview, a confirmation, then the write.
//
// Each write names the revision of its preview, so the member refuses to overwrite a change that
// the user has not seen. An operation has:
// - `title`, `action` (its button), and optionally a `note`;
// - `path` and `requests`: the call, and its parts, which have no keys in common;
// - `verb` and `pastVerb`: what it does to a key that gets a value;
// - for an undo, `command(options)`: the equivalent command line.

import { call, session } from "./api.js";
import { ago, date, number, plural } from "./format.js";
import { KeyDiffs } from "./key-diffs.js";
import { Alert, Dialog, say } from "./parts.js";
import { Command } from "./search.js";
import { usePages, useUnmountSignal } from "./state.js";
import { html, useRef, useState } from "./vendor/preact.js";

const MAX_LISTED_KEYS = 100;
/** The numbers of keys so far, and where the write continues: a `part`, and its `nextKey`. */
const NO_PROGRESS = { restored: 0, deleted: 0, kept: 0, part: 0 };

const sum = (responses, field) => responses.reduce((total, response) => total + Number(response[field] ?? 0), 0);

/** The arguments of `quoratectl undo` that select an operation. `id` needs data format 8. */
export const revertArguments = ({ shown, id }) => `--revert ${shown}${id ? ` --operation ${id}` : ""}`;

/** Yields the combined preview of all parts. */
async function* loadPreview({ path, requests }, signal) {
  const parts = [];
  for (const request of requests) parts.push(await call(path, { ...request, limit: MAX_LISTED_KEYS }, signal));
  const keys = parts.flatMap((part) => part.keys ?? []);
  // Skipped keys come first, as they do within each part.
  keys.sort((a, b) => Boolean(b.left_out) - Boolean(a.left_out));
  const revision = parts[0]?.header.revision;
  yield {
    parts,
    revision,
    // The parts of an import are one operation.
    operations: [...new Set(parts.map((part) => part.operation_id))].map((id) => ({ shown: revision, id })),
    hasHiddenKeys: parts.some((part) => part.has_hidden_keys),
    keys: keys.slice(0, MAX_LISTED_KEYS),
    restored: sum(parts, "restored"),
    deleted: sum(parts, "deleted"),
    skipped: sum(parts, "left_out"),
    conflicts: sum(parts, "changed_again"),
    objects: sum(parts, "kubernetes_objects"),
    v2Keys: sum(parts, "v2_keys"),
    isAtomic: parts.length <= 1 && !parts[0]?.needs_steps,
  };
}

/** What the parts after this one need. The member writes nothing unless that fits, too. */
function laterSpace({ parts }, part) {
  const spaces = parts.slice(part + 1).map((later) => later.needed_space ?? {});
  if (!spaces.length) return undefined;
  return { quota_bytes: String(sum(spaces, "quota_bytes")), memory_bytes: String(sum(spaces, "memory_bytes")) };
}

/**
 * Writes the rest of what the preview has shown, and yields the progress after each transaction.
 * `choice` has the field `keep_newer` or `overwrite` of the request, or neither.
 */
async function* write({ path, requests }, preview, choice, start) {
  let progress = start;
  while (!progress.isComplete) {
    const { needs_steps: inSteps } = preview.parts[progress.part];
    // All parts name the first one's revision, so that they can be reverted together.
    const step = { shown_revision: preview.revision, in_steps: inSteps, next_key: progress.nextKey };
    const request = { ...requests[progress.part], later_space: laterSpace(preview, progress.part) };
    const response = await call(path, { ...request, ...choice, ...step, limit: 1 });
    const part = response.next_key ? progress.part : progress.part + 1;
    progress = {
      restored: sum([progress, response], "restored"),
      deleted: sum([progress, response], "deleted"),
      kept: progress.kept + (choice.keep_newer ? Number(response.changed_again ?? 0) : 0),
      revision: response.is_done ? response.header.revision : progress.revision,
      part,
      nextKey: response.next_key,
      isComplete: part === requests.length,
    };
    yield progress;
  }
}

/** Such as "delete 3 keys", for each verb whose count is not zero. */
const phrases = (counts) =>
  counts.filter(([, count]) => count > 0).map(([verb, count]) => `${verb} ${plural(count, "key")}`);

/** Such as "Restored 3 keys. Skipped 1 key." */
function resultText(operation, { restored, deleted, kept }, skipped) {
  const sentences = phrases([
    ["Deleted", deleted],
    [operation.pastVerb, restored],
    ["Kept the newer value of", kept],
    ["Skipped", skipped],
  ]);
  return `${sentences.join(". ") || "No keys were changed"}.`;
}

/** Deletions come first, because they reveal a wrong target. */
function planText(operation, { restored, deleted, skipped, hasHiddenKeys }) {
  if (!restored && !deleted) return skipped || hasHiddenKeys || operation.note ? "Nothing to change." : "Nothing to change: the keys are already in this state.";
  return `This will ${phrases([["delete", deleted], [operation.verb, restored]]).join(" and ")}.`;
}

/** The age of an undo's target, and where its values come from. */
function targetText({ revision }, { to_revision: toRevision, target_written_at: time, ...part }) {
  const source = part.is_from_backup ? "the continuous backup" : "the cluster's history";
  let age = time ? `was written ${ago(time)} (${date(time)})` : "is of unknown age";
  if (!revision && toRevision === "1") age = "is the empty store";
  return `Revision ${number(revision ?? toRevision)} ${age}. Source: ${source}.`;
}

function labelOf({ before: target, now, left_out: reason, changed_again: conflict, is_change_unknown: isUnknown }) {
  if (reason) return `skipped: ${reason}`;
  if (isUnknown) return `conflict: may have been changed again, history up to revision ${number(conflict)} is missing`;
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
      <p class="quiet">${targetText(operation.requests[0], first)}</p>`}
    ${operation.note && html`<p class="notice">${operation.note}</p>`}
    ${preview.hasHiddenKeys && html`
      <p class="notice">
        This change also included keys that you may not read. They stay as they are, so it will be
        ${" only partly undone. To undo all of it, ask a user with more permissions."}
      </p>`}
    ${skipped > 0 && html`<p class="notice">${plural(skipped, "key")} will be skipped. The list shows why.</p>`}
    <${KeyDiffs} diffs=${diffs} total=${restored + deleted + skipped} />`;
}

function stepsReason({ v2Keys }) {
  if (!v2Keys) return "it is too large for one transaction";
  return `v2 watchers need a revision for each of ${plural(v2Keys, "key")} written through v2`;
}

/** What the user must know before the write. */
const Risks = ({ preview, isUndo, inSteps, setInSteps }) => html`
  <p class="quiet">
    Stop or restart clients that cache these keys without watching them, such as Vault.
    ${isUndo && " Data outside the store does not come back."}
  </p>
  ${preview.conflicts > 0 && html`
    <p class="notice">
      Later writes changed ${plural(preview.conflicts, "key")} again. Keep the newer values to undo
      ${" only the other keys, or overwrite them."}
    </p>`}
  ${!preview.isAtomic && html`
    <div class="notice">
      This change is not atomic: ${stepsReason(preview)}. Clients will see the keys change in steps.
      <label>
        <input type="checkbox" checked=${inSteps} onChange=${() => setInSteps(!inSteps)} />
        ${" Write in steps"}
      </label>
    </div>`}`;

/** The commands that repeat or resume the write, and that revert it. */
function Commands({ operation, preview, choice }) {
  const [{ revision, revert_revision: reverted }] = operation.requests;
  const isResumable = choice && !preview.isAtomic;
  // Conflicts that the user has not chosen to overwrite must stay conflicts.
  const keepNewerThan = (!choice?.overwrite && (revision ?? reverted)) || preview.revision;
  const options = isResumable ? { inSteps: true, keepNewerThan } : {};
  const revert = preview.operations.map((steps) => `quoratectl undo ${revertArguments(steps)} --in-steps`).join(" && ");
  // Keys that a user may read, but not write, are among the skipped ones.
  const mayLackPermission = ![null, "root"].includes(session.get().user) && preview.keys.some((key) => key.left_out);
  const limit = preview.operations[0].id ? "while the history or the backup has them" : "until this member restarts (the upgrade is not finished)";
  return html`
    ${operation.command && html`
      <p class="quiet">
        ${isResumable ? "To resume after an interruption, run:" : "Equivalent command:"}
      </p>
      <${Command} text=${operation.command({ ...options, hasHiddenKeys: preview.hasHiddenKeys || mayLackPermission })} />`}
    ${!preview.isAtomic && html`
      <p class="quiet">You can revert these steps ${limit}, even after an interruption:</p>
      <${Command} text=${revert} />`}`;
}

/** Runs the write. `progress` and `choice` are null before it begins. */
function useWrite(operation, preview, onWritten, onClose) {
  const [progress, setProgress] = useState(null);
  const [choice, setChoice] = useState(null);
  const [failure, setFailure] = useState(null);
  const isStopped = useRef(false);
  const unmounted = useUnmountSignal();
  const start = async (newChoice) => {
    const warn = (event) => event.preventDefault();
    addEventListener("beforeunload", warn);
    let totals = progress ?? NO_PROGRESS;
    isStopped.current = false;
    setProgress(totals);
    setChoice(newChoice);
    setFailure(null);
    try {
      for await (totals of write(operation, preview, newChoice, totals)) {
        setProgress(totals);
        // The step in flight is never aborted, so that the totals are exact.
        if (isStopped.current || unmounted.aborted) break;
      }
      if (!totals.isComplete) setFailure(new Error("Stopped. Completed steps remain in effect."));
    } catch (error) {
      const doubt = error.isOffline ? " The last write may have succeeded." : "";
      setFailure({ message: error.message + doubt, isConflict: error.reason === "KEY_CHANGED" });
    }
    removeEventListener("beforeunload", warn);
    const text = `${totals.isComplete ? "" : "Incomplete. "}${resultText(operation, totals, preview.skipped)}`;
    if (totals.isComplete || unmounted.aborted) say(text);
    if (totals.restored + totals.deleted > 0) onWritten({ ...totals, text, preview });
    if (totals.isComplete) onClose();
  };
  const stop = () => {
    isStopped.current = true;
  };
  return { progress, choice, failure, start, stop };
}

const Progress = ({ progress: { restored, deleted, kept }, total }) => html`
  <p role="status">Changed ${number(restored + deleted)} of ${plural(total - kept, "key")}.</p>
  <progress aria-label="Progress" value=${restored + deleted} max=${total - kept} />`;

/** One preview, and its write. */
function Attempt({ operation, onWritten, onClose, onRetry }) {
  const { data: preview, error } = usePages((_, signal) => loadPreview(operation, signal), null);
  const [inSteps, setInSteps] = useState(false);
  const { progress, choice, failure, start, stop } =
    useWrite(operation, preview, onWritten, onClose);
  const errorText = (failure ?? error)?.message;
  const isWriting = progress && !failure;
  const total = preview ? preview.restored + preview.deleted : 0;
  const isUndo = Boolean(operation.command);
  // An undo refuses Kubernetes objects. The other operations skip them.
  const isBlocked = isUndo && preview?.objects > 0;
  const isPossible = total > 0 && !isBlocked;
  const isAsking = isPossible && !progress;
  const hasConflicts = isAsking && preview.conflicts > 0;
  const button = (label, kind, newChoice) => html`
    <button class=${kind} disabled=${!preview.isAtomic && !inSteps}
      onClick=${() => start(newChoice)}>${label}</button>`;
  return html`
    <${Dialog} title=${operation.title} onClose=${isWriting ? undefined : onClose}>
      <div class="bulk">
        ${!preview && !error && html`
          <p role="status">
            Preparing the preview…${isUndo && " This can take minutes if it needs the backup."}
          </p>`}
        ${preview && !progress && html`<${Preview} operation=${operation} preview=${preview} isBlocked=${isBlocked} />`}
        ${isAsking && html`<${Risks} ...${{ preview, isUndo, inSteps, setInSteps }} />`}
        ${progress && html`<${Progress} progress=${progress} total=${total} />`}
        ${errorText && html`<${Alert} text=${errorText} />`}
        ${isPossible && html`<${Commands} ...${{ operation, preview, choice }} />`}
      </div>
      <footer>
        ${isWriting ? html`<button disabled=${preview.isAtomic} onClick=${stop}>Stop</button>` : html`<button onClick=${onClose}>${progress ? "Close" : "Cancel"}</button>`}
        ${errorText && html`<button onClick=${onRetry}>Preview again</button>`}
        ${hasConflicts && button("Overwrite", "danger", { overwrite: true })}
        ${(hasConflicts || failure?.isConflict)
          && button("Keep newer values", "primary", { keep_newer: true })}
        ${isAsking && !hasConflicts
          && button(operation.action, preview.deleted ? "danger" : "primary", {})}
      </footer>
    <//>`;
}

/** `onWritten` gets the result of each attempt that has changed keys, even an incomplete one. */
export function BulkDialog({ operation, ...props }) {
  const [attempts, setAttempts] = useState(0);
  return html`<${Attempt} key=${attempts} ...${props} operation=${operation} onRetry=${() => setAttempts(attempts + 1)} />`;
}
