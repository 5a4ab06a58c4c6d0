// One folder: its keys and size, with export, import and delete. The empty prefix is all keys.

import { call } from "./api.js";
import { AsOf } from "./as-of.js";
import { BulkDialog } from "./bulk.js";
import { fromBase64, toBase64, toUrl } from "./bytes.js";
import { exportKeys, importPrefixes, importRequests, readImport } from "./export.js";
import { number, plural, size } from "./format.js";
import {
  attempt, Dialog, Failure, folderLink, Form, keyLink, mayWrite, save, say, Table, Time,
} from "./parts.js";
import { useLive, useUnmountSignal } from "./state.js";
import { Bytes, Excerpt, fromField, plain } from "./text.js";
import { UndoOffer } from "./undo.js";
import { html, useRef, useState } from "./vendor/preact.js";

const BULK_WRITE = "/v3/inspect/bulk-write";
const PAGE = 100;
/** The number of subfolders whose size is shown: the largest ones. */
const MAX_SIZES = 2_000;

async function loadUsage(prefix, signal) {
  const request = { prefix: toBase64(prefix), limit: MAX_SIZES };
  const { groups = [], total = {} } = await call("/v3/inspect/usage", request, signal);
  return { total, groups: new Map(groups.map((group) => [fromBase64(group.name), group])) };
}

async function loadPage(prefix, from, signal) {
  const request = { prefix: toBase64(prefix), from, limit: PAGE, with_details: true };
  const { names = [], details, next } = await call("/v3/inspect/names", request, signal);
  const rows = names.map(fromBase64).map((name, index) => {
    const isFolder = name.endsWith("/") && name !== prefix;
    return { name, isFolder, details: isFolder ? {} : details[index] };
  });
  return { rows, from, next };
}

function columns(prefix, usage) {
  const nameCell = ({ name, isFolder }) => html`
    <a class="key" href=${isFolder ? folderLink(name) : keyLink(name)}>
      <${Bytes} bytes=${name.slice(prefix.length) || name} />
    </a>`;
  const valueCell = ({ name, isFolder, details }) => {
    const group = usage?.groups.get(name);
    if (isFolder) return group && html`<small>${plural(group.keys, "key")}</small>`;
    if (details.is_object) return html`<small>Kubernetes object</small>`;
    return html`<${Excerpt} details=${details} />`;
  };
  const sizeCell = ({ name, isFolder, details }) => {
    const entry = isFolder ? usage?.groups.get(name) : details;
    return entry && size(entry.value_bytes);
  };
  return [
    { name: "Name", cell: nameCell },
    { name: "Value", kind: "wide", cell: valueCell },
    { name: "Size", kind: "number", cell: sizeCell },
    { name: "Modified", cell: ({ details }) => html`<${Time} ms=${details.written_at} />` },
  ];
}

/** The keys and subfolders, in the order of their names. */
function Contents({ prefix, usage, version }) {
  // Where each page after the first begins, up to the one that is shown.
  const [starts, setStarts] = useState([]);
  const from = starts.at(-1);
  const { data: loaded, error } = useLive((signal) => loadPage(prefix, from, signal), [from, version]);
  // The previous page is still loaded for a moment after a click.
  const data = loaded?.from === from ? loaded : null;
  const next = () => setStarts([...starts, data.next]);
  return html`
    <${Failure} error=${error} />
    ${(from || data?.next) && html`
      <nav class="actions pages" aria-label="Pages of this folder">
        <button disabled=${!from} onClick=${() => setStarts(starts.slice(0, -1))}>Previous</button>
        <span>Page ${number(starts.length + 1)}</span>
        <button disabled=${!data?.next} onClick=${next}>Next</button>
      </nav>`}
    ${data && html`
      <${Table} label="Folder contents" columns=${columns(prefix, usage)} rows=${data.rows}
        id=${({ name }) => name} empty=${from ? "No more keys." : "This folder is empty."} />`}`;
}

const deleteOperation = (prefix) => ({
  title: `Delete ${plain(prefix)}`,
  action: "Delete",
  path: BULK_WRITE,
  requests: [{ delete_prefix: toBase64(prefix) }],
});

function importOperation({ name, entries, leasedCount }, { source, destination }) {
  return {
    title: destination ? `Import ${name} to ${plain(destination)}` : `Import ${name}`,
    note: leasedCount > 0 && `${plural(leasedCount, "key")} had a lease or TTL when exported and will be skipped. Imported keys never expire.`,
    action: "Import",
    verb: "import",
    pastVerb: "Imported",
    path: BULK_WRITE,
    requests: importRequests(entries, source, destination),
  };
}

/** Asks where the keys of a file go. By default, those of another folder go into this one. */
function ImportDialog({ file, folder, onChosen, onClose }) {
  const isInside = file.entries.every(({ key }) => key.startsWith(folder));
  const defaults = { source: file.prefix, destination: isInside ? file.prefix : folder };
  const submit = (values) => {
    const source = fromField(values.source, defaults.source);
    const destination = fromField(values.destination, defaults.destination);
    if (source && !destination) throw new Error("Enter a destination prefix.");
    onChosen(importOperation(file, importPrefixes(file.entries, source, destination)));
    onClose();
  };
  const field = (name, label) => html`
    <label class="field wide">${label}
      <input name=${name} class="key" defaultValue=${plain(defaults[name])} autocomplete="off"
        spellcheck=${false} autofocus=${name === "destination"} />
    </label>`;
  return html`
    <${Dialog} title="Import ${file.name}" onClose=${onClose}>
      <p>The destination replaces the source prefix in ${plural(file.entries.length, "key")}.</p>
      <${Form} submit=${submit} action="Preview" onCancel=${onClose} isEdit=${false}>
        ${field("source", "Source prefix")}
        ${field("destination", "Destination prefix")}
      <//>
    <//>`;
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

function ImportButton({ onRead, onError }) {
  const input = useRef();
  const onChange = async ({ target }) => {
    const [file] = target.files;
    // Choosing the same file again must be a change, too.
    target.value = "";
    onError(null);
    try {
      onRead({ name: file.name, ...(await readImport(file)) });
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
  const earlier = previous?.operation === operation ? previous.reverts : [];
  const reverts = [...earlier, ...preview.operations];
  if (earlier.length) return { operation, reverts, text: `${text} Undo includes the earlier steps.`, target: { reverts } };
  return { operation, reverts, text, target: preview.isAtomic ? { revision } : { reverts } };
}

const Facts = ({ total }) => html`
  <dl class="facts">
    <div><dt>Keys</dt><dd>${total ? number(total.keys) : "–"}</dd></div>
    <div><dt>Size</dt><dd>${total ? size(total.value_bytes) : "–"}</dd></div>
    <div><dt>History</dt><dd>${total ? size(total.history_bytes) : "–"}</dd></div>
  </dl>`;

export function Folder({ prefix, version, onChanged }) {
  const { data, error } = useLive((signal) => loadUsage(prefix, signal), [version]);
  const [operation, setOperation] = useState(null);
  const [file, setFile] = useState(null);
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
      ${mayWrite && html`<${ImportButton} onRead=${setFile} onError=${setImportError} />`}
      ${mayWrite && prefix && html`<button disabled=${!data?.total.keys} onClick=${() => setOperation(deleteOperation(prefix))}>Delete folder</button>`}
    </div>
    <${AsOf} key="time ${version}" onRefresh=${onChanged} />
    <${Failure} error=${importError ?? error} />
    ${offer && html`<${UndoOffer} key="offer" text=${offer.text} target=${offer.target} onWritten=${onUndone} />`}
    ${!error && html`<${Contents} prefix=${prefix} usage=${data} version=${version} />`}
    ${file && html`
      <${ImportDialog} key="import" file=${file} folder=${prefix} onChosen=${setOperation}
        onClose=${() => setFile(null)} />`}
    ${operation && html`<${BulkDialog} key="dialog" operation=${operation} onWritten=${onWritten} onClose=${() => setOperation(null)} />`}`;
}
