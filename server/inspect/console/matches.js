// The keys whose names contain a text. The member searches in bounded steps, and only the keys that
// the user may read.

import { call } from "./api.js";
import { fromBase64, toText } from "./bytes.js";
import { plural } from "./format.js";
import { Failure, keyLink } from "./parts.js";
import { usePages } from "./state.js";
import { Bytes } from "./text.js";
import { html } from "./vendor/preact.js";

const PAGE = 200;
/** Calls for one page. A call ends early if it finds few matches among many keys. */
const MAX_CALLS = 50;

/** Adds the next page of matches to `previous`. */
async function* search(text, previous, signal) {
  let { names, next } = previous;
  const maxNames = names.length + PAGE;
  for (let calls = 0; calls < MAX_CALLS && names.length < maxNames; calls++) {
    const page = await call("/v3/inspect/names", { contains: toText(text), from: next, limit: maxNames - names.length }, signal);
    names = names.concat((page.names ?? []).map(fromBase64));
    next = page.next;
    yield { names, next, isComplete: !next };
    if (!next) return;
  }
}

/** Changes only ASCII letters: the other characters are bytes of UTF-8. */
const lowerCase = (bytes) => bytes.replace(/[A-Z]/g, (letter) => letter.toLowerCase());

function Highlighted({ name, text }) {
  const start = lowerCase(name).indexOf(lowerCase(text));
  if (start < 0) return html`<${Bytes} bytes=${name} />`;
  const end = start + text.length;
  return html`<${Bytes} bytes=${name.slice(0, start)} /><mark><${Bytes} bytes=${name.slice(start, end)} /></mark><${Bytes} bytes=${name.slice(end)} />`;
}

export function Matches({ text, selected }) {
  const { data: { names, isComplete }, error, isBusy, more } = usePages((previous, signal) => search(text, previous, signal), { names: [] });
  const count = names.length ? plural(names.length, "key") : "No keys";
  return html`
    <p class="note" role="status">${isBusy ? "Searching…" : `${count} found${isComplete ? "" : " so far"}.`}</p>
    <${Failure} error=${error} />
    <ul class="matches" aria-label="Search results">
      ${names.map((name) => html`
        <li key=${name}>
          <a class="key" href=${keyLink(name)} aria-current=${name === selected ? "true" : undefined}><${Highlighted} name=${name} text=${text} /></a>
        </li>`)}
    </ul>
    ${!isComplete && !isBusy && html`<p class="note"><button onClick=${more}>Continue search</button></p>`}
    ${isComplete && !names.length && html`
      <p class="note">Was it deleted? See <a href="#/deletions">recent deletions</a> or <a href=${keyLink(text)}>this key's versions</a>.</p>`}`;
}
