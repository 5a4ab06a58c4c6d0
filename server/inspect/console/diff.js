// Shows the differences between two texts, two byte strings, or two objects field by field.

import { byteRows, textRows } from "./diff-rows.js";
import { newBudget } from "./edits.js";
import { Lines } from "./text.js";
import { html, useMemo, useState } from "./vendor/preact.js";

/** A longer diff is shown in pages, each of which is rendered quickly. */
const PAGE_ROWS = 2_000;
const PAGE_CHARACTERS = 100_000;

const SIGNS = { added: "+", removed: "-", same: " " };

/** Adds a page from the iterator `source`. `next` is the first row that is left. */
function withNextPage(source, { rows, next }) {
  const page = [];
  let characters = 0;
  let row = next;
  while (row && page.length < PAGE_ROWS && characters < PAGE_CHARACTERS) {
    page.push(row);
    characters += row.parts.join("").length;
    row = source.next().value;
  }
  return { rows: rows.concat(page), next: row };
}

function Row({ row: { kind, parts } }) {
  const content = useMemo(() => parts.map((text, index) =>
    (index % 2 ? html`<mark><${Lines} text=${text} /></mark>` : html`<${Lines} text=${text} />`)), [parts]);
  return html`<span class=${kind}>${SIGNS[kind] && html`<b>${SIGNS[kind]}</b>`}${content}${kind !== "gap" && "\n"}</span>`;
}

/** `source`: an iterator of the rows of diff-rows.js. */
function Diff({ source, isHex = false }) {
  const firstPage = useMemo(() => withNextPage(source, { rows: [], next: source.next().value }), [source]);
  const [extended, setExtended] = useState(null);
  const pages = extended?.source === source ? extended : firstPage;
  if (!pages.rows.length) return html`<p class="empty">The values are identical.</p>`;
  const more = () => setExtended({ source, ...withNextPage(source, pages) });
  return html`
    <pre class=${isHex ? "value diff bytes" : "value diff"} tabindex="0">${pages.rows.map((row) => html`<${Row} row=${row} />`)}</pre>
    ${pages.next && html`
      <p class="notice cut">The diff continues. <button type="button" onClick=${more}>Show more</button></p>`}`;
}

export function Difference({ older, newer }) {
  return html`<${Diff} source=${useMemo(() => textRows(older, newer), [older, newer])} />`;
}

export function ByteDifference({ older, newer }) {
  return html`<${Diff} source=${useMemo(() => byteRows(older, newer), [older, newer])} isHex />`;
}

const unquoted = (yaml) => (yaml.startsWith('"') && yaml.includes("\\n") ? JSON.parse(yaml).replace(/\n$/, "") : yaml);

/** A field with a text of several lines is compared line by line. */
function* fieldRows(fields) {
  const budget = newBudget();
  for (const { path, before = "", after = "" } of fields) {
    yield { kind: "name", parts: [path] };
    const [older, newer] = [before, after].map(unquoted);
    yield* older === newer ? textRows(before, after, budget) : textRows(older, newer, budget);
  }
}

/** `fields`: the differences of a response of `Decode`. */
export function FieldDifferences({ fields }) {
  return html`<${Diff} source=${useMemo(() => fieldRows(fields), [fields])} />`;
}
