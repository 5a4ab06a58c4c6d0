// Shows values as JSON, YAML, text or hexadecimal bytes, and the objects of Kubernetes as YAML.
//
// JSON is formatted token by token, not by `JSON.parse` and back: large numbers, the order of
// fields and repeated names stay as they are.

import { toArray, toText } from "./bytes.js";
import { ByteDifference, Difference, FieldDifferences } from "./diff.js";
import { size } from "./format.js";
import { useDecoded, ViewOptions } from "./kubernetes.js";
import { Failure, save } from "./parts.js";
import { Lines } from "./text.js";
import { html, useMemo, useState } from "./vendor/preact.js";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;
const YAML_LINE = /^(\s*(?:- +)*)([\w"'./-][^:#]*)(:)(?=\s|$)|(#.*)$/;
const PLAIN_YAML = /^(?!(?:true|false|null|yes|no|on|off|y|n)$)[a-z_/][\w./@-]*$/i;
/**
 * Limits above which formatting a value would block the page. Only the beginning of longer texts is
 * shown, and JSON with more tokens or levels is shown as it is: the indentation of 5,000 brackets
 * takes 50 MB.
 */
export const MAX_LENGTH = 100_000;
const MAX_TOKENS = 20_000;
const MAX_DEPTH = 50;
const MAX_HEX_BYTES = 16_384;
/** Lines of YAML: more, or longer ones, are not coloured. */
const MAX_LINES = 5_000;
const MAX_LINE = 1_000;

const VIEW_LIMITS = { length: MAX_LENGTH, tokens: MAX_TOKENS };
/** A diff renders only the changed lines, so it can format much more. */
const DIFF_LIMITS = { length: 2_000_000, tokens: 500_000 };

/** Returns the tokens of JSON, or null if the text is not JSON, or more than can be formatted. */
function tokensOf(text, limits = VIEW_LIMITS) {
  if (text.length > limits.length || !/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const tokens = text.match(TOKEN);
  let depth = 0;
  const isDeep = tokens.some((token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    return depth > MAX_DEPTH;
  });
  return isDeep || tokens.length > limits.tokens ? null : tokens;
}

function kindOf(token, next) {
  if (token.startsWith('"')) return next === ":" ? "name" : "string";
  return /^[{}[\],:]$/.test(token) ? "mark" : "number";
}

/** Formats JSON as parts, each a text and its kind. */
function jsonParts(tokens) {
  const parts = [];
  let depth = 0;
  const line = () => parts.push(["\n" + "  ".repeat(depth)]);
  tokens.forEach((token, at) => {
    const isEnd = token === "}" || token === "]";
    if (isEnd) {
      depth -= 1;
      if (!"{[".includes(tokens[at - 1])) line();
    }
    parts.push([token, kindOf(token, tokens[at + 1])]);
    if (token === ":") parts.push([" "]);
    if (token === ",") line();
    if (token === "{" || token === "[") {
      depth += 1;
      if (!"}]".includes(tokens[at + 1])) line();
    }
  });
  return parts;
}

/** Returns formatted JSON, or null if it is too large or too deeply nested. */
export function formatJson(text, limits = VIEW_LIMITS) {
  const tokens = tokensOf(text, limits);
  return tokens && jsonParts(tokens).map(([part]) => part).join("");
}

/** Converts JSON to YAML, as parts. */
function yamlParts(tokens) {
  const parts = [];
  let at = 0;
  const scalar = (token) => {
    const inner = token.slice(1, -1);
    return token.startsWith('"') && PLAIN_YAML.test(inner) ? inner : token;
  };
  /** `after`: what the line contains already, a name, a dash or nothing. */
  const write = (depth, after) => {
    const token = tokens[at++];
    const end = { "{": "}", "[": "]" }[token];
    if (!end || tokens[at] === end) {
      const shown = end ? token + tokens[at++] : scalar(token);
      parts.push([after ? " " : ""], [shown, kindOf(token)]);
      return;
    }
    for (let isFirst = true; tokens[at] !== end; isFirst = false) {
      if (tokens[at] === ",") at += 1;
      if (isFirst && after !== "name") parts.push([after ? " " : ""]);
      else parts.push(["\n" + "  ".repeat(depth)]);
      if (end === "}") {
        parts.push([scalar(tokens[at]), "name"], [":", "mark"]);
        at += 2;
        write(depth + 1, "name");
      } else {
        parts.push(["-", "mark"]);
        write(depth + 1, "dash");
      }
    }
    at += 1;
  };
  write(0, "");
  return parts;
}

/** Colours the names and comments of a text that looks like YAML. */
function colouredYaml(text) {
  const lines = text.split(/(?<=\n)/);
  if (lines.length > MAX_LINES) return [[text]];
  return lines.flatMap((line) => {
    if (line.length > MAX_LINE) return [[line]];
    const [all, indent, name, colon, comment] = YAML_LINE.exec(line) ?? [];
    if (all === undefined) return [[line]];
    const found = line.indexOf(all);
    const middle = comment ? [[comment, "comment"]] : [[indent], [name, "name"], [colon, "mark"]];
    return [[line.slice(0, found)], ...middle, [line.slice(found + all.length)]];
  });
}

const Parts = ({ parts }) => parts.map(([text, kind]) =>
  kind ? html`<span class=${kind}><${Lines} text=${text} /></span>` : html`<${Lines} text=${text} />`);

function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, MAX_HEX_BYTES); at += 16) {
    const row = bytes.slice(at, at + 16);
    const digits = Array.from(row, (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${row.replace(/[^ -~]/g, "·")}`);
  }
  return lines.join("\n");
}

const hasControls = (text) => /[\0-\x08\x0e-\x1f]/.test(text);

/** The formats in which a value can be shown, the best one first. */
export function formats(bytes) {
  const text = toText(bytes);
  if (text === null || hasControls(text)) return text === null ? ["Hex"] : ["Hex", "Text"];
  if (tokensOf(text)) return ["JSON", "YAML", "Text", "Hex"];
  return /^[\w-]+:( |\n)/m.test(text) && text.includes("\n") ? ["YAML", "Text", "Hex"] : ["Text", "Hex"];
}

/** Both values as texts to compare; null if one of them is binary. */
function comparable(older, newer) {
  const texts = [older, newer].map(toText);
  if (texts.some((text) => text === null || hasControls(text))) return null;
  const formatted = texts.map((text) => text && formatJson(text, DIFF_LIMITS));
  // Formatted JSON differs in every line from a text that is not formatted.
  if (formatted.includes(null)) return { texts };
  const isWhitespace = older !== newer && formatted[0] === formatted[1];
  return { texts: isWhitespace ? texts : formatted, isWhitespace };
}

function TextComparison({ older, newer }) {
  const comparison = useMemo(() => comparable(older, newer), [older, newer]);
  if (!comparison) return html`<${ByteDifference} older=${older} newer=${newer} />`;
  const { texts, isWhitespace } = comparison;
  return html`
    ${isWhitespace && html`<p class="quiet">Only whitespace changed.</p>`}
    <${Difference} older=${texts[0]} newer=${texts[1]} />`;
}

function content(bytes, format) {
  if (format === "Hex") return hexDump(bytes);
  const text = toText(bytes).slice(0, MAX_LENGTH);
  const tokens = format === "Text" ? null : tokensOf(text);
  if (format === "JSON") return html`<${Parts} parts=${jsonParts(tokens)} />`;
  if (format === "YAML") return html`<${Parts} parts=${tokens ? yamlParts(tokens) : colouredYaml(text)} />`;
  return html`<${Lines} text=${text} />`;
}

/**
 * Whether a value can be edited here: text fields with many lines or control characters block the
 * page for longest.
 */
export const isEditable = (bytes) => bytes.length <= MAX_LENGTH;

/** Offers the whole value if only its beginning is shown. */
function Rest({ bytes, format }) {
  const limit = format === "Hex" ? MAX_HEX_BYTES : MAX_LENGTH;
  if (bytes.length <= limit) return null;
  const download = () => save(new Blob([toArray(bytes)]), "value");
  return html`
    <p class="notice">
      Value truncated (${size(bytes.length)} total). <button onClick=${download}>Download value</button>
      ${!isEditable(bytes) && " To edit a value this large, use quoratectl put."}
    </p>`;
}

/** Colours YAML. Only the beginning of a long text is shown. */
export function Yaml({ text }) {
  const parts = useMemo(() => colouredYaml(text.slice(0, MAX_LENGTH)), [text]);
  return html`<pre class="value" tabindex="0"><${Parts} parts=${parts} /></pre>`;
}

function Stored({ bytes, format }) {
  const shown = useMemo(() => content(bytes, format), [bytes, format]);
  return html`
    <${Rest} bytes=${bytes} format=${format} />
    ${bytes ? html`<pre class=${format === "Hex" ? "value bytes" : "value"} tabindex="0">${shown}</pre>`
      : html`<p class="empty">The value is empty.</p>`}`;
}

const CUT = html`<p class="notice">Output truncated. Run <code>quoratectl get --decode</code> to see the full object.</p>`;

const Undecodable = ({ decoded }) => html`
  <p class="notice">Cannot decode this Kubernetes object (${size(decoded.value.length)}): <${Lines} text=${decoded.error} />.</p>`;

/** Why the member has not decoded a value. */
const DecodeFailure = ({ error, reload }) => error && html`<${Failure} error=${error} /><p><button onClick=${reload}>Retry</button></p>`;

/** An object of Kubernetes: as YAML, or as it is stored. */
function KubernetesValue({ format, ...state }) {
  const { decoded, view } = state;
  const stored = html`<${Stored} bytes=${decoded.value} format=${format} />`;
  if (decoded.error) return format === "YAML" ? html`<${Undecodable} decoded=${decoded} />` : stored;
  if (format !== "YAML" && !decoded.is_secret) return stored;
  const options = html`<${ViewOptions} ...${state} />`;
  if (format !== "YAML") {
    return html`${options}${view.show_secrets ? stored : html`<p class="empty">The stored bytes are hidden because they contain Secret data.</p>`}`;
  }
  return html`${options}${(decoded.is_cut || decoded.yaml.length > MAX_LENGTH) && CUT}<${Yaml} text=${decoded.yaml} />`;
}

/** `revision`: the one that wrote the value. */
export function Value({ name, bytes, revision, children }) {
  const [chosen, setChosen] = useState(null);
  const state = useDecoded(name, bytes, "", revision);
  const { value, is_object: isObject } = state.decoded ?? {};
  const available = useMemo(() => {
    if (value === undefined) return [];
    return isObject ? [...new Set(["YAML", ...formats(value)])] : formats(value);
  }, [value, isObject]);
  const format = available.includes(chosen) ? chosen : available[0];
  return html`
    <div class="toolbar">
      <div class="choice" role="group" aria-label="Format">
        ${available.length > 1 && available.map((label) => html`
          <button aria-pressed=${String(label === format)} onClick=${() => setChosen(label)}>${label}</button>`)}
      </div>
      ${children}
    </div>
    ${!state.decoded && html`<${DecodeFailure} ...${state} />`}
    ${state.decoded && (isObject ? html`<${KubernetesValue} format=${format} ...${state} />` : html`<${Stored} bytes=${value} format=${format} />`)}`;
}

/** The differences between two values. `revision`: the one that wrote the newer value. */
export function Comparison({ name, older, newer, revision }) {
  const state = useDecoded(name, newer, older, revision);
  if (!state.decoded) return html`<${DecodeFailure} ...${state} />`;
  const { value, previous, yaml, differences, ...decoded } = state.decoded;
  if (!decoded.is_object && !decoded.previous_is_object) return html`<${TextComparison} older=${previous} newer=${value} />`;
  // The texts are not compared, because that would show the data of a Secret.
  if (!decoded.is_compared && (previous || decoded.error)) {
    return html`
      ${previous && html`<p class="empty">These versions cannot be compared field by field. Showing the newer version:</p>`}
      <${Value} name=${name} bytes=${value} revision=${revision} />`;
  }
  const same = value === previous ? "The values are identical." : "These versions differ only in managedFields or encoding.";
  return html`
    <${ViewOptions} ...${state} />
    ${decoded.is_cut && CUT}
    ${!decoded.is_compared && html`<${Difference} older="" newer=${yaml.trimEnd()} />`}
    ${differences && html`<${FieldDifferences} fields=${differences} />`}
    ${decoded.is_compared && !differences && !decoded.is_cut && html`<p class="empty">${same}</p>`}`;
}
