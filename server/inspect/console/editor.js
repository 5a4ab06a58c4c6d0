// Changes a key by compare-and-swap: a change by somebody else is never overwritten unseen.

import { call } from "./api.js";
import { fromBase64, fromHex, fromText, toBase64, toHex, toText } from "./bytes.js";
import { id, number } from "./format.js";
import { confirmBypass, hasObject } from "./kubernetes.js";
import { confirm, Form, keyLink, say } from "./parts.js";
import { Comparison, formatJson, formats } from "./value.js";
import { html, useMemo, useRef, useState } from "./vendor/preact.js";

/**
 * Writes a key unless it was changed after `revision`; 0: it must not exist. Returns the row that
 * was there instead.
 */
export async function swap(name, value, revision, lease = "0") {
  const key = toBase64(name);
  const { succeeded, responses } = await call("/v3/kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: revision }],
    success: [{ request_put: { key, value: toBase64(value), lease } }],
    failure: [{ request_range: { key } }],
  });
  if (succeeded) return null;
  const [row] = responses[0].response_range.kvs ?? [];
  return row ? { ...row, value: fromBase64(row.value) } : { mod_revision: "0", value: "" };
}

/** The lease that the form selects; a new one if it has a time. */
async function leaseOf({ expiry, seconds, lease }, kept) {
  if (expiry === "kept") return kept;
  if (expiry === "lease") return BigInt.asIntN(64, BigInt(`0x${lease}`)).toString();
  if (expiry === "time") return (await call("/v3/lease/grant", { TTL: seconds })).ID;
  return "0";
}

function Expiry({ lease }) {
  const [expiry, setExpiry] = useState(lease ? "kept" : "never");
  return html`
    <label class="field">Expires
      <select name="expiry" value=${expiry} onChange=${(event) => setExpiry(event.target.value)}>
        ${lease && html`<option value="kept">with its current lease (${id(lease)})</option>`}
        <option value="never">never</option>
        <option value="time">after a TTL</option>
        <option value="lease">${lease ? "with another lease" : "with an existing lease"}</option>
      </select>
    </label>
    ${expiry === "time" && html`
      <label class="field">TTL (seconds)<input name="seconds" type="number" min="1" value="3600" required /></label>`}
    ${expiry === "lease" && html`
      <label class="field">Lease ID<input name="lease" pattern="[0-9a-f]{1,16}" title="Lease ID in hexadecimal" required /></label>`}`;
}

/**
 * The ways to edit a text. A textarea turns each carriage return into a line feed, so a text with
 * one needs another notation. `show` converts to that, and `read` back.
 */
const TEXT_NOTATIONS = [
  { label: "Value", show: (text) => text, read: (text) => text },
  {
    label: "Value (CRLF line ends)",
    show: (text) => text.replaceAll("\r\n", "\n"),
    read: (text) => text.replaceAll("\n", "\r\n"),
  },
  {
    label: "Value (\\r is a carriage return)",
    show: (text) => text.replaceAll("\r", "\\r"),
    read: (text) => text.replaceAll("\\r", "\r"),
  },
];

function parseHex(text) {
  const bytes = fromHex(text);
  if (bytes === null) throw new Error("Invalid hex value. Enter two hex digits per byte.");
  return bytes;
}

/**
 * The `label` and `text` of a value's field, and how to `parse` it. Uses the first notation that
 * gives back the same bytes, so that an edit changes only what the user has touched.
 */
function fieldOf(bytes) {
  const original = toText(bytes);
  for (const { label, show, read } of original === null ? [] : TEXT_NOTATIONS) {
    const text = show(original);
    if (text.includes("\r") || read(text) !== original) continue;
    return { label, text, parse: (edited) => fromText(read(edited)) };
  }
  return { label: "Value (hex)", text: toHex(bytes), parse: parseHex, isHex: true };
}

/** Why a text is not JSON; null if it is. */
function jsonError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}

/** Asks before invalid JSON replaces valid JSON. Returns whether to continue. */
async function confirmSyntax(oldValue, newValue) {
  const oldText = toText(oldValue) ?? "";
  // Values such as `8080` and `true` are usually plain text.
  const wasJson = /^\s*[[{]/.test(oldText) && !jsonError(oldText);
  const error = wasJson && jsonError(toText(newValue) ?? "");
  if (!error) return true;
  return confirm("Save invalid JSON?", `The current value is valid JSON, but the new value is not: ${error}.`, "Save anyway");
}

/**
 * `base`: the row that the user began to edit; with `isObject` if the user has chosen to bypass
 * Kubernetes. `current`: the row now.
 */
export function Editor({ name, base, current, onSaved, onCancel }) {
  const field = useMemo(() => fieldOf(base.value), [base.value]);
  const isJson = !field.isHex && formats(base.value)[0] === "JSON";
  const [conflict, setConflict] = useState(null);
  const area = useRef();
  const revision = conflict?.mod_revision ?? base.mod_revision;
  const cause = Number(revision) ? "this key was changed while you were editing it" : "this key was deleted while you were editing it";
  const hasChanged = (current?.mod_revision ?? "0") !== revision;
  const submit = async (values) => {
    const value = field.parse(values.value);
    if (!(await confirmSyntax((conflict ?? base).value, value))) return false;
    if (!base.isObject && (await hasObject(name, value, conflict?.value)) && !(await confirmBypass("edit"))) return false;
    const found = await swap(name, value, revision, await leaseOf(values, base.lease));
    setConflict(found);
    if (found) return false;
    say("Saved.");
    onSaved();
    return true;
  };
  const format = () => {
    try {
      const text = toText(field.parse(area.current.value));
      JSON.parse(text);
      const formatted = formatJson(text);
      if (formatted === null) say("This value is too large or too deeply nested to format.");
      else area.current.value = formatted;
    } catch (error) {
      say(`Invalid JSON: ${error.message}`);
    }
  };
  return html`
    <${Form} submit=${submit} action=${conflict ? "Overwrite" : "Save"} onCancel=${onCancel}>
      ${conflict && html`
        <div class="notice" role="alert">
          <p>Not saved: ${cause}. What changed:</p>
          <${Comparison} name=${name} older=${base.value} newer=${conflict.value} revision=${conflict.mod_revision} />
        </div>`}
      ${!conflict && hasChanged && html`<p class="notice" role="status">This key was changed while you were editing it.</p>`}
      <label class="field wide">${field.label}
        <textarea ref=${area} name="value" rows="16" spellcheck=${false} autofocus
          defaultValue=${field.text}></textarea>
      </label>
      <div class="fields">
        <${Expiry} lease=${base.lease} />
        ${isJson && html`<button type="button" onClick=${format}>Format JSON</button>`}
      </div>
    <//>`;
}

export function NewKey({ prefix, onSaved }) {
  const submit = async (values) => {
    const [name, value] = [values.key, values.value].map(fromText);
    // The API server cannot read YAML, such as that of a decoded object.
    const isManifest = name.startsWith("/registry/") && /^apiVersion: /m.test(value);
    if ((isManifest || (await hasObject(name, value))) && !(await confirmBypass("create"))) return false;
    const found = await swap(name, value, "0", await leaseOf(values));
    if (found) throw new Error(`This key already exists (created at revision ${number(found.create_revision)}).`);
    say("Created.");
    onSaved();
    location.hash = keyLink(name);
    return true;
  };
  const cancel = () => {
    location.hash = "#/keys/";
  };
  return html`
    <h2>New key</h2>
    <${Form} submit=${submit} action="Create" onCancel=${cancel}>
      <label class="field wide">Key<input name="key" defaultValue=${prefix || "/"} required autofocus autocomplete="off" spellcheck=${false} /></label>
      <label class="field wide">Value<textarea name="value" rows="12" spellcheck=${false}></textarea></label>
      <div class="fields"><${Expiry} /></div>
    <//>`;
}
