// Undo, as `quoratectl undo` does it. A target has either the `revision` to undo or a `toRevision`
// to roll back to, and optionally the `prefix` to which it is limited. In a rollback, the keys that
// were written after the revision `newerThan` are conflicts.

import { BulkDialog } from "./bulk.js";
import { prefixRange } from "./bytes.js";
import { number } from "./format.js";
import { mayWrite } from "./parts.js";
import { plain, prefixArguments } from "./text.js";
import { html, useState } from "./vendor/preact.js";

/** With `keepNewerThan`, the command leaves the keys alone that were written after it. */
export function undoCommand({ revision, toRevision, prefix, newerThan }, options = {}) {
  const { inSteps, keepNewerThan = newerThan } = options;
  const words = ["quoratectl undo", revision ? `--revision ${revision}` : `--to ${toRevision}`];
  if (inSteps) words.push("--in-steps");
  if (keepNewerThan) words.push(`--keep-newer=${keepNewerThan}`);
  if (prefix || toRevision) words.push(prefixArguments(prefix));
  return words.join(" ");
}

export function UndoDialog({ target, onWritten, onClose }) {
  const { revision, toRevision, prefix, newerThan } = target;
  const title = revision ? `Undo revision ${number(revision)}` : `Roll back to revision ${number(toRevision)}`;
  const range = prefix || toRevision ? prefixRange(prefix) : {};
  const operation = {
    title: prefix ? `${title} under ${plain(prefix)}` : title,
    note: toRevision && "This also reverts what others wrote under this prefix during the steps.",
    action: "Undo",
    verb: "restore",
    pastVerb: "Restored",
    path: "/v3/inspect/undo",
    requests: [{ revision, to_revision: toRevision, newer_than_revision: newerThan, ...range }],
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
