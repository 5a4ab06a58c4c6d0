// Writes and reads the JSON file of a folder's keys. Format: docs/guide/console.md.

import { call } from "./api.js";
import { fromBase64, fromText, prefixRange, toBase64, toText } from "./bytes.js";
import { id } from "./format.js";
import { plain } from "./text.js";

/** The size of one response of an export, if its values have the average size. */
const PAGE_BYTES = 4 << 20;
const MAX_PAGE_KEYS = 2_000;
/** The JSON in one request of an import. By default, a member accepts 1.5 MiB. */
const MAX_PART_BYTES = 1_400_000;

function encodeField(name, base64) {
  const text = toText(fromBase64(base64));
  return text === null ? { [`${name}_base64`]: base64 } : { [name]: text };
}

const encodeEntry = ({ key, value, lease }) =>
  JSON.stringify({ ...encodeField("key", key), ...encodeField("value", value), lease: lease && id(lease) });

/** Reads all keys with a prefix at one revision. `onProgress` gets the number of keys so far. */
export async function exportKeys(prefix, averageBytes, onProgress, signal) {
  const request = { ...prefixRange(prefix), limit: Math.min(MAX_PAGE_KEYS, Math.ceil(PAGE_BYTES / averageBytes)) };
  const chunks = [];
  let count = 0;
  for (;;) {
    const { header, kvs = [], more } = await call("/v3/kv/range", request, signal);
    request.revision ??= header.revision;
    // The browser can move a blob to disk, unlike a string.
    chunks.push(new Blob([count ? "," : "", kvs.map((row) => `\n  ${encodeEntry(row)}`).join(",")]));
    count += kvs.length;
    onProgress(count);
    if (!more) break;
    request.key = toBase64(`${fromBase64(kvs.at(-1).key)}\0`);
  }
  const blob = new Blob([`{"revision": ${request.revision}, "keys": [`, ...chunks, "\n]}\n"]);
  return { blob, count, revision: request.revision };
}

function decodeField(entry, name, index) {
  if (typeof entry?.[name] === "string") return fromText(entry[name]);
  const base64 = entry?.[`${name}_base64`];
  if (typeof base64 !== "string") throw new Error(`entry ${index + 1} needs a "${name}" or "${name}_base64" string`);
  try {
    return fromBase64(base64);
  } catch {
    throw new Error(`entry ${index + 1} has an invalid "${name}_base64"`);
  }
}

/** Splits puts into requests that a member accepts. */
function split(puts) {
  const requests = [];
  let freeBytes = 0;
  for (const put of puts) {
    const bytes = JSON.stringify(put).length + 1;
    if (bytes > freeBytes) {
      requests.push({ puts: [] });
      freeBytes = MAX_PART_BYTES;
    }
    requests.at(-1).puts.push(put);
    freeBytes -= bytes;
  }
  return requests;
}

/**
 * Returns the requests that import a file into a folder, and the number of keys that they omit
 * because of a lease. Throws if the file is invalid, or has a key outside the folder.
 */
export async function readImport(file, prefix) {
  // `file.text()` would silently replace invalid UTF-8.
  const entries = JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(await file.arrayBuffer()))?.keys;
  if (!Array.isArray(entries)) throw new Error('expected {"keys": [{"key": "…", "value": "…"}]}');
  const keys = new Set();
  const puts = [];
  for (const [index, entry] of entries.entries()) {
    const key = decodeField(entry, "key", index);
    if (!key.startsWith(prefix)) throw new Error(`${plain(key)} is outside this folder`);
    if (keys.has(key)) throw new Error(`${plain(key)} appears twice`);
    keys.add(key);
    // Only the file knows that the key had a lease. Without one, it would never expire.
    if (!entry.lease) puts.push({ key: toBase64(key), value: toBase64(decodeField(entry, "value", index)) });
  }
  return { requests: split(puts), leasedCount: entries.length - puts.length };
}
