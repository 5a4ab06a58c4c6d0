// The keys whose names or values contain a text. The member searches in bounded steps, and only the
// keys that the user may read.

import { call } from "./api.js";
import { fromBase64, toText } from "./bytes.js";
import { plural } from "./format.js";
import { Failure, folderLink, keyLink } from "./parts.js";
import { usePages } from "./state.js";
import { Bytes, Excerpt } from "./text.js";
import { html } from "./vendor/preact.js";

const PAGE = 200;
/** Calls for one page. A call ends after about 130,000 keys, or 32 MiB of values. */
const MAX_CALLS = 10;

/** Adds the next page of matches to `previous`. */
async function* search(text, withValues, previous, signal) {
  const request = { contains: toText(text), search_values: withValues, with_details: withValues };
  let { rows, next } = previous;
  const maxRows = rows.length + PAGE;
  for (let calls = 0; calls < MAX_CALLS && rows.length < maxRows; calls++) {
    const limit = maxRows - rows.length;
    const page = await call("/v3/inspect/names", { ...request, from: next, limit }, signal);
    const names = (page.names ?? []).map(fromBase64);
    rows = rows.concat(names.map((name, index) => ({ name, details: page.details?.[index] })));
    next = page.next;
    yield { rows, next, isComplete: !next };
    if (!next) return;
  }
}

/** Changes only ASCII letters: the other characters are bytes of UTF-8. */
const lowerCase = (bytes) => bytes.replace(/[A-Z]/g, (letter) => letter.toLowerCase());

const Highlighted = ({ bytes, start, length }) => (start < 0 ? html`<${Bytes} bytes=${bytes} />` : html`
  <${Bytes} bytes=${bytes.slice(0, start)} />
  <mark><${Bytes} bytes=${bytes.slice(start, start + length)} /></mark>
  <${Bytes} bytes=${bytes.slice(start + length)} />`);

/** A key, with the part of its value that has the text. */
const Match = ({ name, details, text, selected }) => html`
  <li>
    <a class="key" href=${keyLink(name)} aria-current=${name === selected ? "true" : undefined}>
      <${Highlighted} bytes=${name} start=${lowerCase(name).indexOf(lowerCase(text))} length=${text.length} />
      ${details?.match_bytes && html`<${Excerpt} details=${details} Content=${Highlighted} />`}
    </a>
  </li>`;

/** Where else to look for a text that names no current key. */
const Elsewhere = ({ text }) => (text.endsWith("/")
  ? html`<a href=${folderLink(text)}>open this folder</a>`
  : html`<a href=${keyLink(text)}>this key's versions</a>`);

export function Matches({ text, withValues, selected }) {
  const load = (previous, signal) => search(text, withValues, previous, signal);
  const { data: { rows, isComplete }, error, isBusy, more } = usePages(load, { rows: [] });
  const count = rows.length ? plural(rows.length, "key") : "No keys";
  return html`
    ${(!error || rows.length > 0) && html`
      <p class="note" role="status">${isBusy ? "Searching…" : `${count} found${isComplete ? "" : " so far"}.`}</p>`}
    <${Failure} error=${error} />
    <ul class="matches" aria-label="Search results">
      ${rows.map((row) => html`<${Match} key=${row.name} ...${{ ...row, text, selected }} />`)}
    </ul>
    ${!isComplete && !isBusy && html`<p class="note"><button onClick=${more}>Continue search</button></p>`}
    ${isComplete && !rows.length && withValues && html`<p class="note">The values of Kubernetes objects are not searched.</p>`}
    ${isComplete && (!rows.length || text.startsWith("/")) && html`
      <p class="note">
        Looking for a deleted key? See <a href="#/changes/?deletions">recent deletions</a>, or <${Elsewhere} text=${text} />.
      </p>`}`;
}
