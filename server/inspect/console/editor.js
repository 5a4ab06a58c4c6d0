// Changes a key by compare-and-swap: a change by somebody else is never overwritten unseen.

import { fromHex, fromText, toHex, toText } from "./bytes.js";
import { Conflict } from "./conflict.js";
import { ExpiryFields, swapWithExpiry } from "./expiry.js";
import { number } from "./format.js";
import { confirmBypass, hasObject } from "./kubernetes.js";
import { confirm, Form, keyLink, say } from "./parts.js";
import { exists } from "./row.js";
import { formatJson, formats } from "./value.js";
import { html, useMemo, useRef, useState } from "./vendor/preact.js";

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
  const hasChanged = (current?.mod_revision ?? "0") !== revision;
  const submit = async (values) => {
    const value = field.parse(values.value);
    if (!(await confirmSyntax((conflict ?? base).value, value))) return false;
    if (!base.isObject && (await hasObject(name, value, conflict?.value)) && !(await confirmBypass("edit"))) return false;
    const found = await swapWithExpiry(name, value, revision, values);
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
  const overwrite = conflict && (exists(conflict) ? "Overwrite" : "Recreate key");
  return html`
    <${Form} submit=${submit} action=${overwrite ?? "Save"} onCancel=${onCancel}>
      ${conflict && html`<${Conflict} name=${name} base=${base} now=${conflict} />`}
      ${!conflict && hasChanged && html`<p class="notice" role="status">This key was ${current ? "changed" : "deleted"} while you were editing it.</p>`}
      <label class="field wide">${field.label}
        <textarea ref=${area} name="value" rows="16" spellcheck=${false} autofocus
          defaultValue=${field.text}></textarea>
      </label>
      <div class="fields">
        <${ExpiryFields} row=${conflict ?? base} base=${base} />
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
    const found = await swapWithExpiry(name, value, "0", values);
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
      <div class="fields"><${ExpiryFields} /></div>
    <//>`;
}
