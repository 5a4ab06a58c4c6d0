// A list of keys, each of which expands to its diff.

import { fromBase64 } from "./bytes.js";
import { number, plural } from "./format.js";
import { Bytes, Lines } from "./text.js";
import { Comparison, Value } from "./value.js";
import { html, useState } from "./vendor/preact.js";

/** The diffs of a list with at most this many keys are expanded by default. */
const MAX_EXPANDED = 3;

function Diff({ name, older, newer }) {
  const oldValue = fromBase64(older?.value);
  const newValue = fromBase64(newer?.value);
  if (!newer || !(oldValue || newValue)) return html`<${Value} name=${name} bytes=${oldValue} revision=${older?.revision} />`;
  return html`<${Comparison} name=${name} older=${oldValue} newer=${newValue} revision=${newer.revision} />`;
}

function KeyDiff({ diff, isExpanded }) {
  const [isOpen, setOpen] = useState(isExpanded);
  return html`
    <details open=${isOpen} onToggle=${(event) => setOpen(event.target.open)}>
      <summary><span class="key"><${Bytes} bytes=${fromBase64(diff.key)} /></span> <span class="quiet"><${Lines} text=${diff.label} /></span></summary>
      ${isOpen && html`<${Diff} name=${fromBase64(diff.key)} older=${diff.older} newer=${diff.newer} />`}
    </details>`;
}

/**
 * Each of `diffs` has a `key` in base64, a `label`, and the versions `older` and `newer`, unless
 * the key does not exist then. `total` also counts the keys that are not listed.
 */
export const KeyDiffs = ({ diffs, total }) => html`
  <div class="key-diffs">
    ${diffs.map((diff) => html`<${KeyDiff} key=${diff.key} diff=${diff} isExpanded=${total <= MAX_EXPANDED} />`)}
  </div>
  ${total > diffs.length && html`<p class="quiet">Showing ${number(diffs.length)} of ${plural(total, "key")}.</p>`}`;
