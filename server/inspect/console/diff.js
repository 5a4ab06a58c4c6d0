// Differences between two texts, line by line, and between two objects, field by field.

import { Lines } from "./text.js";
import { html, useMemo } from "./vendor/preact.js";

/**
 * With more changed lines than this, all lines between the first and the last difference count as
 * changed.
 */
const MAX_CHANGES = 800;
/** With more lines than this between the first and the last difference, texts are not compared. */
const MAX_LINES = 20_000;
/** Of a longer difference, only the beginning is shown. */
const MAX_SHOWN_LINES = 2_000;
const MAX_SHOWN_CHARACTERS = 100_000;
/** Unchanged lines that are shown around changes. */
const CONTEXT = 3;

/**
 * Returns the points of the shortest path from (0, 0) to the ends of both lists (Myers' algorithm),
 * or null.
 */
function path(a, b) {
  const best = new Map([[1, 0]]);
  const rounds = [];
  for (let changes = 0; changes <= MAX_CHANGES; changes++) {
    rounds.push(new Map(best));
    for (let k = -changes; k <= changes; k += 2) {
      const isDown = k === -changes || (k !== changes && best.get(k - 1) < best.get(k + 1));
      let x = isDown ? best.get(k + 1) : best.get(k - 1) + 1;
      while (x < a.length && x - k < b.length && a[x] === b[x - k]) x += 1;
      best.set(k, x);
      if (x >= a.length && x - k >= b.length) return rounds;
    }
  }
  return null;
}

/** Lists the lines of both texts: `[sign, text]` with the sign " ", "-" or "+". */
function middle(a, b) {
  const rounds = path(a, b);
  if (!rounds) return [...a.map((line) => ["-", line]), ...b.map((line) => ["+", line])];
  const lines = [];
  let [x, y] = [a.length, b.length];
  for (let changes = rounds.length - 1; changes >= 0; changes--) {
    const best = rounds[changes];
    const k = x - y;
    const isDown = k === -changes || (k !== changes && best.get(k - 1) < best.get(k + 1));
    const before = isDown ? k + 1 : k - 1;
    const fromX = best.get(before);
    const fromY = fromX - before;
    while (x > fromX && y > fromY && x > 0 && y > 0) {
      lines.push([" ", a[--x]]);
      y -= 1;
    }
    if (changes > 0) lines.push(isDown ? ["+", b[--y]] : ["-", a[--x]]);
  }
  return lines.reverse();
}

/** An empty text has no lines. */
const linesOf = (text) => (text ? text.split("\n") : []);

/** Lists the lines around the differences; null if there are too many to compare them. */
function differences(older, newer) {
  const [a, b] = [linesOf(older), linesOf(newer)];
  let start = 0;
  while (start < a.length && start < b.length && a[start] === b[start]) start += 1;
  let end = 0;
  while (end < Math.min(a.length, b.length) - start && a.at(-1 - end) === b.at(-1 - end)) end += 1;
  if (a.length + b.length - 2 * (start + end) > MAX_LINES) return null;
  const same = (lines) => lines.map((line) => [" ", line]);
  const changed = middle(a.slice(start, a.length - end), b.slice(start, b.length - end));
  return cut(shortened(same(a.slice(0, start)).concat(changed, same(a.slice(a.length - end)))));
}

/** Leaves out what would take too long to show. */
function cut(lines) {
  let characters = 0;
  const end = lines.findIndex(([sign, text], at) => {
    if (sign !== "…") characters += text.length;
    return at >= MAX_SHOWN_LINES || characters > MAX_SHOWN_CHARACTERS;
  });
  return end < 0 ? lines : [...lines.slice(0, end), ["cut", lines.length - end]];
}

/** Leaves out unchanged lines far from changes. A gap is `["…", count]`. */
function shortened(lines) {
  const near = new Set();
  lines.forEach(([sign], at) => {
    if (sign !== " ") for (let i = at - CONTEXT; i <= at + CONTEXT; i++) near.add(i);
  });
  const shown = [];
  lines.forEach((line, at) => {
    if (near.has(at)) shown.push(line);
    else if (shown.at(-1)?.[0] === "…") shown.at(-1)[1] += 1;
    else shown.push(["…", 1]);
  });
  return shown;
}

/** Marks the part of a changed line that differs from `other`. */
function Marked({ text, other }) {
  let start = 0;
  while (start < text.length && text[start] === other[start]) start += 1;
  let end = 0;
  const most = Math.min(text.length, other.length) - start;
  while (end < most && text.at(-1 - end) === other.at(-1 - end)) end += 1;
  if (start + end < text.length / 4) return html`<${Lines} text=${text} />`;
  const parts = [text.slice(0, start), text.slice(start, text.length - end), text.slice(text.length - end)];
  const [before, changed, after] = parts.map((part) => html`<${Lines} text=${part} />`);
  return html`${before}<mark>${changed}</mark>${after}`;
}

/**
 * The line that a changed line replaced, or that replaced it. Only known where as many lines were
 * added as removed, one block after the other.
 */
function counterpart(lines, at) {
  const [sign] = lines[at];
  const isSame = (index, wanted) => lines[index]?.[0] === wanted;
  let [start, end] = [at, at];
  while (isSame(start - 1, sign)) start -= 1;
  while (isSame(end + 1, sign)) end += 1;
  const length = end - start + 1;
  const other = sign === "-" ? "+" : "-";
  const from = sign === "-" ? end + 1 : start - length;
  const isPair = !isSame(from - 1, other) && !isSame(from + length, other)
    && Array.from({ length }, (_, index) => isSame(from + index, other)).every(Boolean);
  return isPair ? lines[from + at - start][1] : null;
}

const NAMES = { "+": "added", "-": "removed", " ": "same", "…": "gap", cut: "gap" };

const Diff = ({ lines }) => html`
  <pre class="value diff" tabindex="0">${lines.map(([sign, text], at) => {
    if (sign === "…") return html`<span class="gap">${text} unchanged</span>`;
    if (sign === "cut") return html`<span class="gap">${text} more (too long to show)</span>`;
    if (sign === "path") return html`<span class="name"><${Lines} text=${text} />${"\n"}</span>`;
    const other = sign === " " ? null : counterpart(lines, at);
    const line = other === null ? html`<${Lines} text=${text} />` : html`<${Marked} text=${text} other=${other} />`;
    return html`<span class=${NAMES[sign]}><b>${sign}</b>${line}${"\n"}</span>`;
  })}</pre>`;

export function Difference({ older, newer }) {
  const lines = useMemo(() => differences(older, newer), [older, newer]);
  if (!lines) return html`<p class="empty">This diff is too large to display.</p>`;
  if (!lines.some(([sign]) => sign !== "…")) return html`<p class="empty">These versions are identical.</p>`;
  return html`<${Diff} lines=${lines} />`;
}

/** The lines of a field that has changed. A text of several lines is compared line by line. */
function fieldLines({ path, before = "", after = "" }) {
  const unquoted = (yaml) => (yaml.startsWith('"') && yaml.includes("\\n") ? JSON.parse(yaml).replace(/\n$/, "") : yaml);
  const [older, newer] = [before, after].map(unquoted);
  const lines = older === newer ? differences(before, after) : differences(older, newer);
  return [["path", path], ...(lines ?? [["cut", linesOf(newer).length]])];
}

/** `fields`: the differences of a response of `Decode`. */
export function FieldDifferences({ fields }) {
  const lines = useMemo(() => {
    const all = [];
    let characters = 0;
    for (const [at, field] of fields.entries()) {
      if (all.length >= MAX_SHOWN_LINES || characters > MAX_SHOWN_CHARACTERS) return [...all, ["cut", fields.length - at]];
      const changed = fieldLines(field);
      characters += changed.reduce((sum, [, text]) => sum + (text.length ?? 0), 0);
      all.push(...changed);
    }
    return all;
  }, [fields]);
  return html`<${Diff} lines=${lines} />`;
}
