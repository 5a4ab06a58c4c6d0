// Describes permissions, and asks for a new one.

import { fromBase64, fromText, prefixEnd, prefixRange, toBase64 } from "./bytes.js";
import { Bytes } from "./text.js";
import { html, useState } from "./vendor/preact.js";

/** @typedef {import("./api-types.js").components["schemas"]["authpb.Permission"]} Permission */

/**
 * The values of `PermissionFields`.
 *
 * @typedef {object} Values
 * @property {keyof typeof ACCESS} permType
 * @property {"prefix" | "key" | "all"} scope
 * @property {string} [key]
 */

const ACCESS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

/** @param {Permission} permission */
const accessOf = (permission) => ACCESS[permission.permType ?? "READ"];

/** @param {{ bytes: string }} props */
const Name = ({ bytes }) => html`<span class="key"><${Bytes} bytes=${bytes} /></span>`;

/** @param {{ permission: Permission }} props */
function Keys({ permission }) {
  const key = fromBase64(permission.key);
  const end = fromBase64(permission.range_end);
  if (!end) return html`key <${Name} bytes=${key} />`;
  if (end === "\0" && (key === "" || key === "\0")) return "all keys";
  if (end === prefixEnd(key)) return html`prefix <${Name} bytes=${key} />`;
  if (end === "\0") return html`all keys from <${Name} bytes=${key} /> on`;
  return html`from <${Name} bytes=${key} /> up to but not including <${Name} bytes=${end} />`;
}

/** @param {{ permission: Permission }} props */
export const PermissionText = ({ permission }) => html`${accessOf(permission)}: <${Keys} permission=${permission} />`;

/**
 * Only the scope "all" means all keys, never an empty field.
 *
 * @param {Values} values
 * @returns {Permission}
 */
export function permissionOf({ permType, scope, key = "" }) {
  if (scope === "all") return { permType, ...prefixRange("") };
  if (!key) throw new Error('Enter a prefix or key, or choose the scope "all keys".');
  const bytes = fromText(key);
  return { permType, ...(scope === "prefix" ? prefixRange(bytes) : { key: toBase64(bytes) }) };
}

/**
 * Says what a grant will do. A role has one kind of access for each range.
 *
 * @param {{ values: Values, existing: Permission[] }} props
 */
function Outcome({ values, existing }) {
  if (values.scope !== "all" && !values.key) return null;
  const permission = permissionOf(values);
  const replaced = existing.find(({ key, range_end: end }) => key === permission.key && end === permission.range_end);
  const isOpenPrefix = values.scope === "prefix" && !values.key?.endsWith("/");
  return html`
    <p class=${replaced || values.scope === "all" ? "notice" : "quiet"} role="status">
      Grants <${PermissionText} permission=${permission} />
      ${isOpenPrefix && html`, which includes <${Name} bytes=${fromText(`${values.key}-other`)} />`}.
      ${replaced && ` This replaces the role's ${accessOf(replaced)} access to the same keys.`}
    </p>`;
}

/** @param {{ existing: Permission[] }} props */
export function PermissionFields({ existing }) {
  const [values, setValues] = useState(/** @type {Values} */ ({ permType: "READ", scope: "prefix", key: "" }));
  /** @param {{ target: HTMLInputElement }} event */
  const onInput = ({ target }) => setValues((last) => ({ ...last, [target.name]: target.value }));
  return html`
    <label class="field">Access
      <select name="permType" onInput=${onInput}>
        ${Object.entries(ACCESS).map(([value, text]) => html`<option value=${value}>${text}</option>`)}
      </select>
    </label>
    <label class="field">Scope
      <select name="scope" onInput=${onInput}>
        <option value="prefix">prefix</option>
        <option value="key">single key</option>
        <option value="all">all keys</option>
      </select>
    </label>
    ${values.scope !== "all" && html`
      <label class="field wide">Prefix or key
        <input name="key" value=${values.key} onInput=${onInput} required autocomplete="off" spellcheck=${false} />
      </label>`}
    <${Outcome} values=${values} existing=${existing} />`;
}
