// Parts that several pages use.

import { access } from "./api.js";
import { toUrl } from "./bytes.js";
import { cluster } from "./cluster.js";
import { ago, date, id as hex } from "./format.js";
import { Prose } from "./prose.js";
import { store, useStore } from "./state.js";
import { Bytes } from "./text.js";
import { html, useEffect, useRef, useState } from "./vendor/preact.js";

/**
 * Whether this member allows changes by the console. All pages are rendered again when it changes.
 */
export let mayWrite = access.get();
access.subscribe((now) => {
  mayWrite = now;
});

const message = store(null);

/** Shows a short message for a few seconds; screen readers read it. */
export function say(text) {
  const shown = { text };
  message.set(shown);
  setTimeout(() => message.set((now) => (now === shown ? null : now)), 6000);
}

const question = store(null);

/** Asks before something that cannot be undone. Returns whether the user agreed. */
export const confirm = (title, text, action) =>
  new Promise((answer) => question.set({ title, text, action, answer }));

/** Closes the question of `confirm`, as its button Cancel does. */
export function dismiss() {
  question.get()?.answer(false);
  question.set(null);
}

export function Messages() {
  const shown = useStore(message);
  const asked = useStore(question);
  const close = (agreed) => {
    question.set(null);
    asked.answer(agreed);
  };
  return html`
    <div class="message" role="status">${shown && html`<p>${shown.text}</p>`}</div>
    ${asked && html`
      <${Dialog} title=${asked.title} onClose=${() => close(false)}>
        ${typeof asked.text === "string" ? html`<p>${asked.text}</p>` : asked.text}
        <footer>
          <button onClick=${() => close(false)}>Cancel</button>
          <button class="danger" onClick=${() => close(true)}>${asked.action}</button>
        </footer>
      <//>`}`;
}

/** Forms with changes that are not saved yet. */
const unsaved = new Set();
addEventListener("beforeunload", (event) => unsaved.size && event.preventDefault());

/** Asks before changes in a form are lost. Returns whether to continue. */
export const mayLeave = async () =>
  !unsaved.size || confirm("Discard changes?", "You have unsaved changes.", "Discard");

/** Without `onClose`, the dialog stays open until it is removed. */
export function Dialog({ title, onClose, children }) {
  const dialog = useRef();
  useEffect(() => {
    dialog.current.showModal();
  }, []);
  const onCancel = (event) => {
    event.preventDefault();
    onClose?.();
  };
  return html`
    <dialog ref=${dialog} closedby=${onClose ? undefined : "none"} onCancel=${onCancel} aria-label=${title}>
      <h2>${title}</h2>
      ${children}
    </dialog>`;
}

/**
 * A form that makes one call, and shows its error. `submit` gets the values by name, and returns
 * false if they are not saved yet.
 */
export function Form({ submit, action, onCancel, danger = false, isEdit = true, children }) {
  const form = useRef();
  useEffect(() => () => unsaved.delete(form), []);
  const [state, setState] = useState({ isBusy: false, error: null });
  const onSubmit = async (event) => {
    event.preventDefault();
    setState({ isBusy: true, error: null });
    try {
      const isSaved = await submit(Object.fromEntries(new FormData(event.target)));
      if (isSaved !== false) unsaved.delete(form);
      setState({ isBusy: false, error: null });
    } catch (error) {
      setState({ isBusy: false, error });
    }
  };
  const cancel = () => {
    unsaved.delete(form);
    onCancel();
  };
  return html`
    <form onSubmit=${onSubmit} onInput=${() => isEdit && unsaved.add(form)}>
      ${children}
      ${state.error && html`<${Alert} text=${state.error.message} />`}
      <footer>
        ${onCancel && html`<button type="button" onClick=${cancel}>Cancel</button>`}
        <button class=${danger ? "danger" : "primary"} disabled=${state.isBusy}>${action}</button>
      </footer>
    </form>`;
}

/** Passes a file to the browser. */
export function save(blob, name) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(blob);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/** Runs an action of a button, and shows its error as a message. */
export async function attempt(action) {
  try {
    await action();
  } catch (error) {
    say(`Error: ${error.message}`);
  }
}

export const Alert = ({ text }) => html`<p class="failure" role="alert"><${Prose} text=${text} /></p>`;

/** Why data could not be loaded. A member that is lost is named once, by the frame. */
export function Failure({ error }) {
  const isLost = useStore(cluster).error?.isOffline;
  if (!error || (error.isOffline && isLost)) return null;
  if (error.isDenied) return html`<${Alert} text="Your account may not see this: ${error.message}." />`;
  return html`<${Alert} text=${error.lacksQuorum ? `Cannot load this without a quorum: ${error.message}.` : error.message} />`;
}

/** What needs attention: each entry has a `name`, a `cause` and an `action`. */
export const Problems = ({ found }) => found.length > 0 && html`
  <ul class="problems" aria-label="Needs attention">
    ${found.map(({ name, cause, action }) => html`<li><b>${name}</b> <${Prose} text=${cause} /> <span><${Prose} text=${action} /></span></li>`)}
  </ul>`;

/** The title of a page, a sentence about its state, and its buttons. */
export const Heading = ({ title, note, children }) => html`
  <header class="heading">
    <div><h1 tabindex="-1">${title}</h1>${note && html`<p>${note}</p>`}</div>
    ${children && html`<div class="actions">${children}</div>`}
  </header>`;

/** The header of a column of buttons, for screen readers. */
const ACTIONS = html`<span class="visually-hidden">Actions</span>`;

function Row({ row, columns, details }) {
  const [isExpanded, setExpanded] = useState(false);
  const toggle = { class: "toggle", "aria-expanded": String(isExpanded), onClick: () => setExpanded(!isExpanded) };
  return html`
    <tr>${columns.map((column) => html`<td class=${column.kind} data-name=${column.name}>${column.cell(row, toggle)}</td>`)}</tr>
    ${isExpanded && html`<tr class="details"><td colspan=${columns.length}>${details(row)}</td></tr>`}`;
}

/**
 * A table. A column has a `name`, a function `cell` of the row, and perhaps a `kind`: "number" or
 * "wide". On narrow screens, each row becomes a block that repeats the names.
 *
 * With `details`, a function of the row, rows can be expanded: `cell` then also gets the attributes
 * of a button that does so.
 */
export function Table({ label, columns, rows, id, empty, details }) {
  if (!rows.length) return html`<p class="empty">${empty}</p>`;
  return html`
    <table aria-label=${label}>
      <thead><tr>${columns.map((column) => html`<th class=${column.kind} scope="col">${column.name || ACTIONS}</th>`)}</tr></thead>
      <tbody>
        ${rows.map((row) => html`<${Row} key=${id?.(row)} row=${row} columns=${columns} details=${details} />`)}
      </tbody>
    </table>`;
}

/** A bar that shows a part of a whole, from 0 to 1. */
export const Bar = ({ part, isFull = part > 0.8 }) => html`
  <span class=${isFull ? "bar full" : "bar"} aria-hidden="true"><i style=${{ width: `${100 * Math.min(1, part || 0)}%` }} /></span>`;

/** An age. It is rendered again with each poll of the cluster, so that it does not freeze. */
export function Time({ ms }) {
  useStore(cluster);
  return Number(ms) > 0 && html`<time title=${date(ms)}>${ago(ms)}</time>`;
}

/** A final slash is escaped, because it would open the folder of that name. */
export const keyLink = (key) => `#/keys/${toUrl(key).replace(/\/$/, "%2f")}`;

export const folderLink = (prefix) => `#/keys/${toUrl(prefix)}${prefix.endsWith("/") ? "" : "?folder"}`;

export const KeyLink = ({ bytes }) => html`<a class="key" href=${keyLink(bytes)}><${Bytes} bytes=${bytes} /></a>`;

export const MemberLink = ({ member: { id, name } }) => html`<a href="#/members/${hex(id)}">${name || `member ${hex(id)}`}</a>`;

/** Names the members of a response of `/v3/inspect/activity` that have not reported. */
export function Missing({ members = [] }) {
  const sentences = members.filter(({ error }) => error).map(({ name, error }) => `${name} ${error}.`);
  return sentences.length > 0 && html`<p class="notice missing">${sentences.join(" ")} Results may be incomplete.</p>`;
}
