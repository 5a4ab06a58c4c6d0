// Undo, as `quoratectl undo` does it. A target has either the `revision` to undo, or in `reverts`
// the operations whose steps are reverted, each with the revision at which it was `shown` and its
// `id`. Optionally, a `prefix` limits it, and `hasHiddenKeys` says that the user may not read all.

import { BulkDialog, revertArguments } from "./bulk.js";
import { prefixRange } from "./bytes.js";
import { number } from "./format.js";
import { mayWrite } from "./parts.js";
import { plain, prefixArguments } from "./text.js";
import { html, useState } from "./vendor/preact.js";

/** With `keepNewerThan`, the command leaves the keys alone that were written after it. */
export function undoCommand(target, { inSteps, keepNewerThan, hasHiddenKeys = target.hasHiddenKeys } = {}) {
  const { revision, reverts, prefix } = target;
  const words = [];
  if (inSteps) words.push("--in-steps");
  if (keepNewerThan) words.push(`--keep-newer=${keepNewerThan}`);
  if (hasHiddenKeys) words.push("--only-permitted-keys");
  if (prefix) words.push(prefixArguments(prefix));
  const targets = reverts?.map(revertArguments) ?? [`--revision ${revision}`];
  return targets.map((flags) => ["quoratectl undo", flags, ...words].join(" ")).join(" && ");
}

export function UndoDialog({ target, onWritten, onClose }) {
  const { revision, reverts, prefix } = target;
  const title = reverts ? `Revert the steps after revision ${number(reverts[0].shown)}` : `Undo revision ${number(revision)}`;
  const keys = { ...(prefix && prefixRange(prefix)), only_permitted_keys: true };
  const operation = {
    title: prefix ? `${title} under ${plain(prefix)}` : title,
    action: "Undo",
    verb: "restore",
    pastVerb: "Restored",
    path: "/v3/inspect/undo",
    requests: reverts?.map(({ shown, id }) => ({ revert_revision: shown, revert_operation_id: id, ...keys })) ?? [{ revision, ...keys }],
    command: (options) => undoCommand(target, options),
  };
  return html`<${BulkDialog} operation=${operation} onWritten=${onWritten} onClose=${onClose} />`;
}

/** Reports a write, and offers to undo it. */
export function UndoOffer({ text, target, onWritten }) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <div class="toolbar undo-offer">
      <p>${text}</p>
      ${mayWrite && html`<button onClick=${() => setOpen(true)}>Undo</button>`}
    </div>
    ${isOpen && html`<${UndoDialog} target=${target} onWritten=${onWritten} onClose=${() => setOpen(false)} />`}`;
}
