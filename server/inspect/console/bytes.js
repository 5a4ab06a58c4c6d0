// Byte strings: keys and values as JavaScript strings with one character for each byte. They sort
// as the store sorts keys.

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const fromBase64 = (text = "") => atob(text);
export const toBase64 = (bytes) => btoa(bytes);

export function fromText(text) {
  const bytes = new TextEncoder().encode(text);
  let string = "";
  for (let at = 0; at < bytes.length; at += 8192) {
    string += String.fromCharCode(...bytes.subarray(at, at + 8192));
  }
  return string;
}

export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

/** Returns the text, or null if the bytes are not UTF-8. */
export function toText(bytes) {
  try {
    return utf8.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** The end of the range of all keys with a prefix. */
export function prefixEnd(prefix) {
  const kept = prefix.replace(/\xff+$/, "");
  if (!kept) return "\0";
  return kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1);
}

/** The fields of a request that select all keys with a prefix. */
export const prefixRange = (prefix) => ({ key: toBase64(prefix || "\0"), range_end: toBase64(prefixEnd(prefix)) });

/** The longest prefix of all `keys`; empty if there are none. */
export function commonPrefix(keys) {
  let [prefix = ""] = keys;
  for (const key of keys) {
    let length = 0;
    while (length < prefix.length && prefix[length] === key[length]) length += 1;
    prefix = prefix.slice(0, length);
  }
  return prefix;
}

/** Bytes as part of a URL. Slashes stay readable. */
export const toUrl = (bytes) =>
  bytes.replace(/[^\w/.~-]/g, (byte) => "%" + byte.charCodeAt(0).toString(16).padStart(2, "0"));

export const fromUrl = (text) =>
  fromText(text).replace(/%([\da-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

export const toHex = (bytes) => Array.from(bytes, (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");

/** Returns the bytes, or null if the text is not a sequence of hexadecimal bytes. */
export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (!/^([\da-f]{2})*$/i.test(digits)) return null;
  return digits.replace(/../g, (byte) => String.fromCharCode(parseInt(byte, 16)));
}
