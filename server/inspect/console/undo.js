// Undo, as `quoratectl undo` does it. A target has either the `revision` to undo, or in `reverts`
// the revisions of previews whose steps are reverted, and optionally a `prefix` that limits it.

import { BulkDialog } from "./bulk.js";
import { prefixRange } from "./bytes.js";
import { number } from "./format.js";
import { mayWrite } from "./parts.js";
import { plain, prefixArguments } from "./text.js";
import { html, useState } from "./vendor/preact.js";

/** With `keepNewerThan`, the command leaves the keys alone that were written after it. */
export function undoCommand({ revision, reverts, prefix }, { inSteps, keepNewerThan } = {}) {
  const words = [];
  if (inSteps) words.push("--in-steps");
  if (keepNewerThan) words.push(`--keep-newer=${keepNewerThan}`);
  if (prefix) words.push(prefixArguments(prefix));
  const targets = reverts?.map((shown) => `--revert ${shown}`) ?? [`--revision ${revision}`];
  return targets.map((target) => ["quoratectl undo", target, ...words].join(" ")).join(" && ");
}

export function UndoDialog({ target, onWritten, onClose }) {
  const { revision, reverts, prefix } = target;
  const title = reverts ? `Revert the steps after revision ${number(reverts[0])}` : `Undo revision ${number(revision)}`;
  const range = prefix ? prefixRange(prefix) : {};
  const operation = {
    title: prefix ? `${title} under ${plain(prefix)}` : title,
    action: "Undo",
    verb: "restore",
    pastVerb: "Restored",
    path: "/v3/inspect/undo",
    requests: reverts?.map((shown) => ({ revert_revision: shown, ...range })) ?? [{ revision, ...range }],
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
