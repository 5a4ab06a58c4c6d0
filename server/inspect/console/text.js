// Shows text from the cluster. It can contain anything: what is invisible or changes the direction
// is shown escaped.

import { fromBase64, fromText, toText } from "./bytes.js";
import { html } from "./vendor/preact.js";

/**
 * Control characters, formatting characters and unpaired surrogates; in texts of several lines, not
 * the usual ones.
 */
const HIDDEN = /([\p{C}\p{Zl}\p{Zp}]+)/u;
const HIDDEN_IN_LINES = /((?:(?![\n\t])[\p{C}\p{Zl}\p{Zp}])+)/u;
/** Only the beginning of longer keys and names is shown. */
const MAX_NAME = 2_000;
const NAMES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\0": "\\0" };

function escaped(character) {
  const code = character.codePointAt(0);
  return NAMES[character] ?? `\\u{${code.toString(16)}}`;
}

/** Splits text into visible parts and escaped characters. */
const parts = (text, hidden) => text.split(hidden).map((part, at) =>
  at % 2 ? html`<i class="escaped">${Array.from(part, escaped).join("")}</i>` : part);

/** Text of several lines. */
export const Lines = ({ text }) => parts(text, HIDDEN_IN_LINES);

const shortened = (text) => (text.length > MAX_NAME ? `${text.slice(0, MAX_NAME)}…` : text);

/** A key or another byte string in one line. */
export function Bytes({ bytes }) {
  const text = toText(bytes);
  if (text !== null) return parts(shortened(text), HIDDEN);
  const split = bytes.slice(0, MAX_NAME).split(/([^ -~]+)/).filter((part) => part);
  return split.map((part) => {
    if (/^[ -~]/.test(part)) return part;
    const digits = Array.from(part, (byte) => "\\x" + byte.charCodeAt(0).toString(16).padStart(2, "0"));
    return html`<i class="escaped">${digits.join("")}</i>`;
  });
}

/**
 * The excerpt of a `KeyDetails`, with an ellipsis where it is cut. `Content` shows its `bytes`, and
 * gets the `start` and `length` of the text that a search has found in them.
 */
export function Excerpt({ details, Content = Bytes }) {
  const { excerpt, excerpt_offset: offset = 0, value_bytes: length = 0 } = details;
  let bytes = fromBase64(excerpt);
  const isCut = Number(offset) + bytes.length < Number(length);
  // Either end may be within a character.
  const skipped = offset > 0 ? bytes.match(/^[\x80-\xbf]{0,3}/)[0].length : 0;
  bytes = bytes.slice(skipped);
  if (isCut) bytes = bytes.replace(/[\xc2-\xf4][\x80-\xbf]{0,3}$/, "");
  return html`
    <span class="excerpt key">
      ${offset > 0 && "…"}<${Content} bytes=${bytes} start=${(details.match_offset ?? 0) - skipped} length=${details.match_bytes} />${isCut && "…"}
    </span>`;
}

/** The same as plain text, for titles and questions. */
export function plain(bytes) {
  const text = toText(bytes) ?? bytes.replace(/[^ -~]/g, (byte) => "\\x" + byte.charCodeAt(0).toString(16).padStart(2, "0"));
  return shortened(text).replace(/[\p{C}\p{Zl}\p{Zp}]/gu, escaped);
}

/** The bytes of a field that has shown `original` as plain text, perhaps with escapes. */
export const fromField = (text, original) => (text === plain(original) ? original : fromText(text));

/** The arguments of a command that select the keys with a prefix. */
export const prefixArguments = (prefix) =>
  `--prefix ${prefix.startsWith("-") ? "-- " : ""}${shellWord(prefix)}`;

/** Bytes as one argument of a command, for any POSIX shell. `shell.rs` explains the rules. */
export function shellWord(bytes) {
  if (/^[\w/.:-]+$/.test(bytes)) return bytes;
  const text = toText(bytes);
  if (text !== null && !HIDDEN.test(text)) return `'${text.replaceAll("'", "'\\''")}'`;
  if (bytes.includes("\0")) return `"\${nul_byte?cannot be passed to a command}"`;
  const start = bytes.replace(/\n+$/, "");
  const format = start.replace(/^-|[^\w/.:-]/g, (byte) => `\\${byte.charCodeAt(0).toString(8).padStart(3, "0")}`);
  return `"$(printf '${format}')"${`"\${IFS#??}"`.repeat(bytes.length - start.length)}`;
}
