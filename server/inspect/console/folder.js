// One folder: its keys and size, with export, import and delete. The empty prefix is all keys.

import { call } from "./api.js";
import { BulkDialog } from "./bulk.js";
import { fromBase64, toBase64, toUrl } from "./bytes.js";
import { exportKeys, readImport } from "./export.js";
import { number, plural, size } from "./format.js";
import { attempt, Failure, folderLink, keyLink, mayWrite, save, say, Table } from "./parts.js";
import { useLive, useUnmountSignal } from "./state.js";
import { Bytes, plain } from "./text.js";
import { UndoOffer } from "./undo.js";
import { html, useRef, useState } from "./vendor/preact.js";

const BULK_WRITE = "/v3/inspect/bulk-write";
/** Rows of the table: by default, and after "Show more". The tree lists all keys. */
const ROWS = 100;
const MAX_ROWS = 2_000;

async function load(prefix, limit, signal) {
  const { groups = [], total = {}, more } = await call("/v3/inspect/usage", { prefix: toBase64(prefix), limit }, signal);
  // Deleted keys use space until they are compacted, so the response has them too.
  const rows = groups.filter(({ keys }) => keys > 0).map((group) => ({ ...group, name: fromBase64(group.name) }));
  rows.sort((a, b) => (a.name < b.name ? -1 : 1));
  const listedKeys = rows.reduce((count, { keys }) => count + Number(keys), 0);
  return { rows, total, more: more && listedKeys < total.keys };
}

function Entry({ row: { name, keys }, prefix }) {
  const label = html`<${Bytes} bytes=${name.slice(prefix.length) || name} />`;
  if (!name.endsWith("/") || name === prefix) return html`<a class="key" href=${keyLink(name)}>${label}</a>`;
  return html`<a class="key" href=${folderLink(name)}>${label}</a> <small>${plural(keys, "key")}</small>`;
}

const columns = (prefix) => [
  { name: "Name", cell: (row) => html`<${Entry} row=${row} prefix=${prefix} />` },
  { name: "Size", kind: "number", cell: (row) => size(row.value_bytes) },
];

const deleteOperation = (prefix) => ({
  title: `Delete ${plain(prefix)}`,
  action: "Delete",
  path: BULK_WRITE,
  requests: [{ delete_prefix: toBase64(prefix) }],
});

async function importOperation(file, prefix) {
  const { requests, leasedCount } = await readImport(file, prefix);
  return {
    title: `Import ${file.name}`,
    note: leasedCount > 0 && `${plural(leasedCount, "key")} had a lease when exported and will be skipped. Imported keys never expire.`,
    action: "Import",
    verb: "import",
    pastVerb: "Imported",
    path: BULK_WRITE,
    requests,
  };
}

function ExportButton({ prefix, total }) {
  const [progress, setProgress] = useState(null);
  const signal = useUnmountSignal();
  const download = async () => {
    const { blob, count, revision } = await exportKeys(prefix, (total.value_bytes ?? 0) / total.keys, setProgress, signal);
    save(blob, `${prefix.match(/\w+/g)?.join("-") ?? "keys"}-${revision}.json`);
    say(`Exported ${plural(count, "key")} at revision ${number(revision)}.`);
  };
  const onClick = async () => {
    setProgress(0);
    await attempt(download);
    if (signal.aborted) say("Export cancelled.");
    setProgress(null);
  };
  return html`
    <button disabled=${!total?.keys || progress !== null} onClick=${onClick}>${progress === null ? "Export" : `Exporting… ${number(progress)}`}</button>`;
}

function ImportButton({ prefix, onRead, onError }) {
  const input = useRef();
  const onChange = async ({ target }) => {
    const [file] = target.files;
    // Choosing the same file again must be a change, too.
    target.value = "";
    onError(null);
    try {
      onRead(await importOperation(file, prefix));
    } catch (error) {
      onError(new Error(`Cannot import ${file.name}: ${error.message}`));
    }
  };
  return html`
    <button onClick=${() => input.current.click()}>Import</button>
    <input ref=${input} type="file" accept=".json" hidden onChange=${onChange} />`;
}

/** The undo to offer after `result`. `previous`: the offer after the last write. */
function offerAfter({ preview, revision, text }, operation, previous) {
  // The undo of a resumed operation includes its earlier attempts.
  if (previous?.operation === operation) {
    const target = { ...previous.target, newerThan: revision };
    return { operation, text: `${text} Undo includes the earlier steps.`, target };
  }
  if (preview.isAtomic) return { operation, text, target: { revision } };
  // Rolling back all keys would revert the writes of every other client.
  if (!preview.prefix) return null;
  const target = { toRevision: preview.revision, prefix: preview.prefix, newerThan: revision };
  return { operation, text, target };
}

const Facts = ({ total }) => html`
  <dl class="facts">
    <div><dt>Keys</dt><dd>${total ? number(total.keys) : "–"}</dd></div>
    <div><dt>Size</dt><dd>${total ? size(total.value_bytes) : "–"}</dd></div>
    <div><dt>History</dt><dd>${total ? size(total.history_bytes) : "–"}</dd></div>
  </dl>`;

export function Folder({ prefix, version, onChanged }) {
  const [limit, setLimit] = useState(ROWS);
  const { data, error } = useLive((signal) => load(prefix, limit, signal), [limit, version]);
  const [operation, setOperation] = useState(null);
  const [importError, setImportError] = useState(null);
  const [offer, setOffer] = useState(null);
  const onWritten = (result) => {
    setOffer((previous) => offerAfter(result, operation, previous));
    onChanged();
  };
  const onUndone = ({ isComplete }) => {
    if (isComplete) setOffer(null);
    onChanged();
  };
  return html`
    <h2 class="key">${prefix ? html`<${Bytes} bytes=${prefix} />` : "All keys"}</h2>
    <${Facts} total=${data?.total} />
    <div class="actions">
      <a class="button" href="#/changes/?prefix=${toUrl(prefix)}">View changes</a>
      <${ExportButton} prefix=${prefix} total=${data?.total} />
      ${mayWrite && html`<${ImportButton} prefix=${prefix} onRead=${setOperation} onError=${setImportError} />`}
      ${mayWrite && prefix && html`<button disabled=${!data?.total.keys} onClick=${() => setOperation(deleteOperation(prefix))}>Delete folder</button>`}
    </div>
    <${Failure} error=${importError ?? error} />
    ${offer && html`<${UndoOffer} key="offer" text=${offer.text} target=${offer.target} onWritten=${onUndone} />`}
    ${data?.more && html`
      <p class="quiet">Showing the ${number(data.rows.length)} largest entries. ${limit < MAX_ROWS && html`<button onClick=${() => setLimit(MAX_ROWS)}>Show more</button>`}</p>`}
    ${data && html`<${Table} label="Folder contents" columns=${columns(prefix)} rows=${data.rows} id=${({ name }) => name} empty=${!data.more && "This folder is empty."} />`}
    ${operation && html`<${BulkDialog} key="dialog" operation=${operation} onWritten=${onWritten} onClose=${() => setOperation(null)} />`}`;
}
