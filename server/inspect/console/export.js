// Writes and reads the JSON file of a folder's keys. Format: docs/guide/console.md.

import { call } from "./api.js";
import { commonPrefix, fromBase64, fromText, prefixRange, toBase64, toText } from "./bytes.js";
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

/** `expiring` has the keys that a v2 TTL ends. */
const encodeEntry = ({ key, value, lease }, expiring) =>
  JSON.stringify({ ...encodeField("key", key), ...encodeField("value", value), lease: lease && id(lease), expires: expiring.has(key) || undefined });

/** Reads all keys with a prefix at one revision. `onProgress` gets the number of keys so far. */
export async function exportKeys(prefix, averageBytes, onProgress, signal) {
  const request = { ...prefixRange(prefix), limit: Math.min(MAX_PAGE_KEYS, Math.ceil(PAGE_BYTES / averageBytes)) };
  const chunks = [];
  let count = 0;
  for (;;) {
    const { header, kvs = [], more } = await call("/v3/kv/range", request, signal);
    request.revision ??= header.revision;
    // The v3 API shows no v2 TTL.
    const ttls = await call("/v3/inspect/range-at", { range: request, at: { revision: request.revision }, with_expiring_keys: true }, signal);
    const expiring = new Set(ttls.expiring_keys);
    // The browser can move a blob to disk, unlike a string.
    chunks.push(new Blob([count ? "," : "", kvs.map((row) => `\n  ${encodeEntry(row, expiring)}`).join(",")]));
    count += kvs.length;
    onProgress(count);
    if (!more) break;
    request.key = toBase64(`${fromBase64(kvs.at(-1).key)}\0`);
  }
  const folder = JSON.stringify(encodeField("prefix", toBase64(prefix))).slice(1, -1);
  const head = `{"revision": ${request.revision}, ${folder}, "keys": [`;
  const blob = new Blob([head, ...chunks, "\n]}\n"]);
  return { blob, count, revision: request.revision };
}

/** `subject` names the object in an error. */
function decodeField(object, name, subject) {
  if (typeof object?.[name] === "string") return fromText(object[name]);
  const base64 = object?.[`${name}_base64`];
  if (typeof base64 !== "string") {
    throw new Error(`${subject} needs a "${name}" or "${name}_base64" string`);
  }
  try {
    return fromBase64(base64);
  } catch {
    throw new Error(`${subject} has an invalid "${name}_base64"`);
  }
}

/** Splits puts into requests that a member accepts. */
function split(puts) {
  const [importId] = crypto.getRandomValues(new Uint32Array(1));
  const requests = [];
  let freeBytes = 0;
  for (const put of puts) {
    const bytes = JSON.stringify(put).length + 1;
    if (bytes > freeBytes) {
      requests.push({ puts: [], import_id: importId });
      freeBytes = MAX_PART_BYTES;
    }
    requests.at(-1).puts.push(put);
    freeBytes -= bytes;
  }
  return requests;
}

/** `file.text()` would silently replace invalid UTF-8. */
async function readText(file) {
  const bytes = await file.arrayBuffer();
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw new Error("the file is in UTF-16 or another encoding: save it as UTF-8");
  }
}

/**
 * Returns the `entries` of a file, the `prefix` that it was exported from, and the number of keys
 * that are omitted because of a lease or a TTL. Throws if the file is invalid.
 */
export async function readImport(file) {
  const content = JSON.parse(await readText(file));
  if (!Array.isArray(content?.keys)) {
    throw new Error('expected {"keys": [{"key": "…", "value": "…"}]}');
  }
  if (content.keys.length === 0) throw new Error("the file has no keys");
  const keys = new Set();
  const entries = [];
  for (const [index, entry] of content.keys.entries()) {
    const subject = `entry ${index + 1}`;
    const key = decodeField(entry, "key", subject);
    if (keys.has(key)) throw new Error(`${plain(key)} appears twice`);
    keys.add(key);
    // Only the file knows that the key had a lease or a TTL. Without one, it would never expire.
    if (!entry.lease && !entry.expires) entries.push({ key, value: decodeField(entry, "value", subject) });
  }
  const hasPrefix = "prefix" in content || "prefix_base64" in content;
  const common = commonPrefix([...keys]);
  const folder = common.slice(0, common.lastIndexOf("/") + 1);
  const prefix = hasPrefix ? decodeField(content, "prefix", "the file") : folder;
  return { entries, prefix, leasedCount: keys.size - entries.length };
}

/**
 * Adds the slash that the user has omitted from the `source` or the `destination` of an import.
 * A destination such as `prod-` has a separator of its own.
 */
export function importPrefixes(entries, source, destination) {
  if (!source.endsWith("/") && entries.every(({ key }) => key.startsWith(`${source}/`))) {
    return { source: destination.endsWith("/") ? `${source}/` : source, destination };
  }
  const isFolder = source === "" || source.endsWith("/");
  const lacksSlash = isFolder && /[a-z\d\x80-\xff]$/i.test(destination);
  return { source, destination: lacksSlash ? `${destination}/` : destination };
}

/** The requests that import `entries`, with the prefix `source` replaced by `destination`. */
export function importRequests(entries, source, destination) {
  return split(entries.map(({ key, value }) => {
    if (!key.startsWith(source)) {
      throw new Error(`${plain(key)} does not start with the prefix ${plain(source)}.`);
    }
    return { key: toBase64(destination + key.slice(source.length)), value: toBase64(value) };
  }));
}
