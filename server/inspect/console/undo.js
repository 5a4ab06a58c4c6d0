// Undo, as `quoratectl undo` does it. A target has either the `revision` to undo or a `toRevision`
// to roll back to, and optionally the `prefix` to which it is limited.

import { BulkDialog } from "./bulk.js";
import { prefixRange } from "./bytes.js";
import { number } from "./format.js";
import { mayWrite } from "./parts.js";
import { plain, shellWord } from "./text.js";
import { html, useState } from "./vendor/preact.js";

/** `resume` is the revision of the preview of an undo in steps. */
export function undoCommand({ revision, toRevision, prefix }, { overwrite, resume } = {}) {
  const words = ["quoratectl undo", revision ? `--revision ${revision}` : `--to ${toRevision}`];
  if (overwrite) words.push("--overwrite");
  if (resume) words.push(`--in-steps --resume ${resume}`);
  if (prefix) words.push(prefix.startsWith("-") ? "--prefix --" : "--prefix", shellWord(prefix));
  return words.join(" ");
}

export function UndoDialog({ target, onWritten, onClose }) {
  const { revision, toRevision, prefix } = target;
  const title = revision ? `Undo revision ${number(revision)}` : `Roll back to revision ${number(toRevision)}`;
  const operation = {
    title: prefix ? `${title} under ${plain(prefix)}` : title,
    note: toRevision && "This also reverts any other changes made to this folder since that revision.",
    action: "Undo",
    verb: "restore",
    pastVerb: "Restored",
    path: "/v3/inspect/undo",
    requests: [{ revision, to_revision: toRevision, ...(prefix ? prefixRange(prefix) : {}) }],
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
