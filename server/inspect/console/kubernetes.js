// The objects of Kubernetes: the member decodes them, and they are not written without a warning.
// See docs/guide/kubernetes-objects.md.

import { call } from "./api.js";
import { toBase64, toUrl } from "./bytes.js";
import { confirm, dismiss } from "./parts.js";
import { useLive } from "./state.js";
import { html, useRef, useState } from "./vendor/preact.js";

/** The decoder refuses longer values, so the rest need not be sent. */
const MAX_VALUE_BYTES = 4 << 20;

/** Whether the member must be asked about a value. This saves a call for most other values. */
const mayBeObject = (bytes) =>
  /^(k8s\0|k8s:enc:|\xd9\xd9\xf7)/.test(bytes) || (bytes.startsWith("{") && bytes.includes('"apiVersion"'));

async function decode({ name, value, previous = "", ...rest }, signal) {
  if (!mayBeObject(value) && !mayBeObject(previous)) return {};
  const encode = (bytes) => toBase64(bytes.slice(0, MAX_VALUE_BYTES + 1));
  return call("/v3/inspect/decode", { key: toBase64(name), value: encode(value), previous: encode(previous), ...rest }, signal);
}

/**
 * Decodes a value of the key `name`, and compares it with `previous`. `decoded` has the response
 * and both values; it is null until the member has answered, because the bytes could be a Secret.
 * While newer values are decoded, it keeps the last ones.
 */
export function useDecoded(name, value, previous, revision) {
  const [view, setView] = useState({ show_secrets: false, show_managed_fields: false });
  const load = async (signal) => ({ value, previous, ...(await decode({ name, value, previous, revision, ...view }, signal)) });
  const { data, error, reload } = useLive(load, [name, value, previous, revision, view]);
  const last = useRef(null);
  if (data || error) last.current = data;
  const isPlain = !mayBeObject(value) && !mayBeObject(previous);
  return { decoded: isPlain ? { value, previous } : last.current, error, reload, view, setView };
}

/** Unfolds `managedFields`, and shows the data of a Secret. */
export function ViewOptions({ decoded, view, setView }) {
  const option = (name, label) => html`
    <label><input type="checkbox" checked=${view[name]} onChange=${() => setView({ ...view, [name]: !view[name] })} /> ${label}</label>`;
  return html`
    <div class="options">
      ${decoded.is_secret && option("show_secrets", "Show Secret data")}
      ${option("show_managed_fields", "Show managedFields")}
    </div>`;
}

/** Whether one of the values of the key `name` is an object of Kubernetes. */
export async function hasObject(name, ...values) {
  for (const value of values) if (value && (await decode({ name, value })).is_object) return true;
  return false;
}

const RISKS = {
  edit: [
    "You will be editing the raw bytes, including any Secret data, without validation.",
    "If the API server cannot decode the value, all list requests for this kind will fail.",
  ],
  create: [
    "Kubernetes identifies an object by its metadata.name. A copy under another key shadows the original, causing the original's pods to be deleted.",
    "If the API server cannot decode the value, all list requests for this kind will fail.",
  ],
  delete: [
    "Finalizers will not run, so volumes and load balancers will be orphaned.",
    "Deleting a namespace or CRD leaves its objects in the database.",
  ],
  revoke: [
    "All attached keys will be deleted immediately. Kubernetes uses leases for Events and API server endpoints.",
    "Finalizers will not run.",
  ],
  restore: [
    "A terminating object will be deleted again. For a namespace, that includes everything in it.",
    "A Service's cluster IP or node port may have been reassigned.",
    "The garbage collector will delete the object if its owner no longer exists.",
    "If the value was encrypted with a retired key, all list requests for this kind will fail.",
  ],
};

/** The page with the manifest of an object: at a revision, or else just before its deletion. */
export const recoverLink = (key, revision) => `#/changes/recover/${toUrl(key)}${revision ? `?${revision}` : ""}`;

/**
 * Refuses an `action` of `RISKS`, and states them. Returns whether the user overrides this. `link`
 * is a `recoverLink` to offer instead, and `details` say what will change.
 */
export const confirmBypass = (action, link, details) => confirm(`This ${action === "revoke" ? "lease" : "key"} is managed by Kubernetes`, html`
  <p>
    Use <code>kubectl</code> to change ${action === "revoke" ? "the objects attached to this lease" : "this object"}. To get an earlier version back, use <code>quoratectl recover</code>.
  </p>
  ${link && html`<p><a class="button primary" href=${link} onClick=${dismiss}>View manifest</a></p>`}
  ${details}
  <div class="notice">
    <p>If you ${action} this ${action === "revoke" ? "lease" : "key"} here, you bypass the API server:</p>
    <ul class="risks">${RISKS[action].map((risk) => html`<li>${risk}</li>`)}</ul>
  </div>`, `Bypass Kubernetes and ${action}`);
