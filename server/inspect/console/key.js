// One key: its value, its history, and what can be done with it.

import { call } from "./api.js";
import { toBase64 } from "./bytes.js";
import { Editor } from "./editor.js";
import { duration, id, number, size } from "./format.js";
import { History } from "./history.js";
import { confirmBypass, hasObject, recoverLink } from "./kubernetes.js";
import { attempt, confirm, Failure, keyLink, mayWrite, say } from "./parts.js";
import { expires, expiryText, readRow } from "./row.js";
import { useLive } from "./state.js";
import { Bytes, plain } from "./text.js";
import { UndoOffer } from "./undo.js";
import { isEditable, Value } from "./value.js";
import { html, useEffect, useState } from "./vendor/preact.js";

/** Reads a key. `null` if it does not exist. */
export async function read(name, signal) {
  const row = await readRow(name, signal);
  const lease = row?.lease && (await call("/v3/lease/timetolive", { ID: row.lease }, signal));
  return { row, lease };
}

/** The path of a key; each directory is a link that opens it in the tree. */
const Title = ({ name }) => html`<h2 class="key"><${Bytes} bytes=${name} /></h2>`;

const Facts = ({ row, lease }) => html`
  <dl class="facts">
    <div><dt>Revision</dt><dd>${number(row.mod_revision)}</dd></div>
    <div><dt>Create revision</dt><dd>${number(row.create_revision)}</dd></div>
    <div><dt>Version</dt><dd>${number(row.version)}</dd></div>
    <div><dt>Size</dt><dd>${size(row.value.length)}</dd></div>
    ${lease && html`
      <div>
        <dt>Expires</dt>
        <dd>in ${duration(lease.TTL)} (<a href="#/leases/${id(row.lease)}">lease ${id(row.lease)}</a>)</dd>
      </div>`}
    ${!lease && expires(row) && html`<div><dt>Expires</dt><dd>${expiryText(row)}</dd></div>`}
  </dl>`;

async function remove(name, row, onDeleted) {
  const question = expires(row)
    ? `This key expires ${expiryText(row)}, and may be a lock. The console cannot restore it.`
    : "You can restore the key from the History tab until its history is compacted.";
  const isConfirmed = (await hasObject(name, row.value)) ? confirmBypass("delete", recoverLink(name, row.mod_revision)) : confirm(`Delete ${plain(name)}?`, question, "Delete");
  if (!(await isConfirmed)) return;
  const { succeeded, header } = await call("/v3/kv/txn", {
    compare: [{ key: toBase64(name), target: "MOD", result: "EQUAL", mod_revision: row.mod_revision }],
    success: [{ request_delete_range: { key: toBase64(name) } }],
  });
  if (!succeeded) throw new Error("another client changed the key. Review the new value and try again.");
  say("Deleted.");
  onDeleted(header.revision);
}

export function Key({ name, view, onChanged }) {
  const { data, error, reload } = useLive((signal) => read(name, signal), [name], 2);
  const [edited, setEdited] = useState(null);
  const [deletedAt, setDeletedAt] = useState(null);
  // The address only changes once the user has agreed to discard the edit.
  useEffect(() => setEdited(null), [view]);
  const changed = () => {
    setDeletedAt(null);
    setEdited(null);
    reload();
    onChanged();
  };
  const deleted = (revision) => {
    changed();
    setDeletedAt(revision);
  };
  if (!data) return html`<${Title} name=${name} /><${Failure} error=${error} />${!error && html`<p class="quiet">Loading…</p>`}`;
  const { row, lease } = data;
  const [tabName, linked] = view?.split("=") ?? [];
  const isHistory = tabName === "history" || !row;
  const edit = async () => {
    const isObject = await hasObject(name, row.value);
    if (!isObject || (await confirmBypass("edit", recoverLink(name, row.mod_revision)))) setEdited({ ...row, isObject });
  };
  const tab = (title, target, isOpen) =>
    html`<a href=${keyLink(name) + target} aria-current=${isOpen ? "page" : undefined}>${title}</a>`;
  return html`
    <${Title} name=${name} />
    <${Failure} error=${error} />
    ${row ? html`<${Facts} row=${row} lease=${lease} />` : html`<p class="notice">This key does not exist.</p>`}
    ${deletedAt && html`<${UndoOffer} text="Deleted at revision ${number(deletedAt)}." target=${{ revision: deletedAt }} onWritten=${changed} />`}
    ${edited && html`<${Editor} name=${name} base=${edited} current=${row} onSaved=${changed} onCancel=${() => setEdited(null)} />`}
    ${!edited && html`
      <nav class="tabs" aria-label="Key">${row && tab("Value", "", !isHistory)}${tab("History", "?history", isHistory)}</nav>
      ${isHistory && html`<${History} key=${linked} name=${name} linked=${linked} current=${row} onChanged=${changed} />`}
      ${!isHistory && html`
        <${Value} name=${name} bytes=${row.value} revision=${row.mod_revision}>
          ${mayWrite && html`
            <div class="actions">
              <button onClick=${() => attempt(() => remove(name, row, deleted))}>Delete</button>
              ${isEditable(row.value) && html`<button class="primary" onClick=${() => attempt(edit)}>Edit</button>`}
            </div>`}
        <//>`}`}`;
}
