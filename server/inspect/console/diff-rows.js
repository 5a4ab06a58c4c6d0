// The rows of a diff: each changed part of a value with its surroundings, however large the value.

import { toHex } from "./bytes.js";
import { findEdits, groupEdits, joinEdits, newBudget, spanOf } from "./edits.js";
import { plural } from "./format.js";

/** Unchanged lines around a change, and the characters that are shown of each. */
const CONTEXT_LINES = 3;
const MAX_CONTEXT_LENGTH = 200;
/** Of a longer line, only the changed parts are shown, with this many characters around them. */
const MAX_LINE_LENGTH = 400;
const CONTEXT_CHARACTERS = 60;
/** Changes with at most this many equal characters between them get one mark. */
const MAX_MARK_DISTANCE = 3;
/** A long change alternates between its old and its new side, so that the first page has both. */
const SLICE_LINES = 200;
const SLICE_CHARACTERS = 20_000;
/** A row with more bytes would not fit beside the list of versions. */
const ROW_BYTES = 8;

/** @typedef {import("./edits.js").Edit} Edit */
/** @typedef {import("./edits.js").Budget} Budget */

/**
 * @typedef {object} Row
 * @property {"removed" | "added" | "same" | "gap" | "name"} kind
 * @property {string[]} parts Its text. Every second part is marked as changed.
 */

/**
 * The part of one value that a group of edits is shown in.
 *
 * @typedef {object} Side
 * @property {"removed" | "added"} kind
 * @property {string} text The whole value.
 * @property {number} start
 * @property {number} end
 * @property {{ start: number, end: number }[]} marks In order.
 */

/**
 * Compares two texts line by line. Yields nothing if they are equal.
 *
 * @param {string} older
 * @param {string} newer
 * @param {Budget} [budget]
 * @returns {Generator<Row>}
 */
export function* textRows(older, newer, budget = newBudget()) {
  const oldLines = older ? older.split("\n") : [];
  const newLines = newer ? newer.split("\n") : [];
  let position = 0;
  const edits = findEdits(oldLines, newLines, budget);
  for (const edit of edits) {
    yield* contextRows(oldLines.slice(position, edit.oldStart), edit === edits[0] ? 0 : CONTEXT_LINES, CONTEXT_LINES);
    yield* changedRows(oldLines.slice(edit.oldStart, edit.oldEnd), newLines.slice(edit.newStart, edit.newEnd), budget);
    position = edit.oldEnd;
  }
  if (edits.length) yield* contextRows(oldLines.slice(position), CONTEXT_LINES, 0);
}

/**
 * Shows the first `head` and the last `tail` of some unchanged lines.
 *
 * @param {string[]} lines
 * @param {number} head
 * @param {number} tail
 */
function contextRows(lines, head, tail) {
  const hidden = lines.length - head - tail;
  if (hidden <= 0) return lines.map(contextRow);
  return [...lines.slice(0, head).map(contextRow), ...gapRows(hidden, "line"), ...lines.slice(head + hidden).map(contextRow)];
}

/**
 * @param {string} line
 * @returns {Row}
 */
function contextRow(line) {
  const isLong = line.length > MAX_CONTEXT_LENGTH;
  return { kind: "same", parts: [isLong ? `${line.slice(0, boundary(line, MAX_CONTEXT_LENGTH))}…` : line] };
}

/**
 * @param {number} count
 * @param {string} unit
 * @returns {Row[]}
 */
const gapRows = (count, unit) => (count > 0 ? [{ kind: "gap", parts: [`${plural(count, unit)} unchanged`] }] : []);

/**
 * @param {string[]} removed
 * @param {string[]} added
 * @param {Budget} budget
 * @returns {Generator<Row>}
 */
function* changedRows(removed, added, budget) {
  if (removed.length && added.length && (removed.some(isLongLine) || added.some(isLongLine))) {
    yield* excerptRows(removed.join("\n"), added.join("\n"), budget);
    return;
  }
  // Otherwise it is not known which line has replaced which.
  const isPaired = removed.length === added.length;
  for (let start = 0; start < Math.max(removed.length, added.length); start += SLICE_LINES) {
    for (const [index, line] of removed.slice(start, start + SLICE_LINES).entries()) {
      yield* lineRows("removed", line, isPaired ? added[start + index] : "");
    }
    for (const [index, line] of added.slice(start, start + SLICE_LINES).entries()) {
      yield* lineRows("added", line, isPaired ? removed[start + index] : "");
    }
  }
}

/** @param {string} line */
const isLongLine = (line) => line.length > MAX_LINE_LENGTH;

/**
 * Marks the part of a line that differs from its counterpart, unless that is most of it.
 *
 * @param {Side["kind"]} kind
 * @param {string} line
 * @param {string} counterpart
 * @returns {Generator<Row>}
 */
function* lineRows(kind, line, counterpart) {
  // Without a budget, this is one edit from the first difference to the last.
  const edits = findEdits(line, counterpart, { steps: 0 });
  const { oldStart, oldEnd } = edits.length ? spanOf(edits) : { oldStart: 0, oldEnd: 0 };
  const marks = oldEnd - oldStart > 0.75 * line.length ? [] : [{ start: oldStart, end: oldEnd }];
  for (let start = 0; start === 0 || start < line.length; start += SLICE_CHARACTERS) {
    yield { kind, parts: textParts(line, marks, start, Math.min(line.length, start + SLICE_CHARACTERS)) };
  }
}

/**
 * Compares two texts character by character.
 *
 * @param {string} older
 * @param {string} newer
 * @param {Budget} budget
 * @returns {Generator<Row>}
 */
function* excerptRows(older, newer, budget) {
  const edits = joinEdits(findEdits(older, newer, budget), MAX_MARK_DISTANCE);
  let position = 0;
  for (const group of groupEdits(edits, 2 * CONTEXT_CHARACTERS)) {
    const sides = sidesOf(older, newer, group, CONTEXT_CHARACTERS, CONTEXT_CHARACTERS);
    yield* gapRows(sides[0].start - position, "character");
    for (const { kind, text, marks, start, end } of slices(sides, SLICE_CHARACTERS)) {
      const parts = textParts(text, marks, start, end);
      if (start > 0) parts[0] = `…${parts[0]}`;
      if (end < text.length) parts[parts.length - 1] += "…";
      yield { kind, parts };
    }
    position = sides[0].end;
  }
  yield* gapRows(older.length - position, "character");
}

/**
 * Compares two byte strings, and shows the changed rows of their hex dumps. Yields nothing if they
 * are equal.
 *
 * @param {string} older
 * @param {string} newer
 * @returns {Generator<Row>}
 */
export function* byteRows(older, newer) {
  const edits = findEdits(older, newer, newBudget());
  let position = 0;
  for (const group of groupEdits(edits, 2 * ROW_BYTES)) {
    // Both sides begin with the same bytes, so only the old one is always aligned.
    const { oldStart, oldEnd } = spanOf(group);
    const sides = sidesOf(older, newer, group, oldStart % ROW_BYTES, (ROW_BYTES - (oldEnd % ROW_BYTES)) % ROW_BYTES);
    yield* gapRows(sides[0].start - position, "byte");
    for (const { kind, text, marks, start, end } of slices(sides, SLICE_LINES * ROW_BYTES)) {
      for (let offset = start; offset < end; offset += ROW_BYTES) {
        yield { kind, parts: hexParts(split(text, marks, offset, Math.min(end, offset + ROW_BYTES)), offset) };
      }
    }
    position = sides[0].end;
  }
  if (edits.length) yield* gapRows(older.length - position, "byte");
}

/**
 * @param {string[]} parts The bytes of one row.
 * @param {number} offset
 */
function hexParts(parts, offset) {
  const bytes = parts.join("");
  const digits = toHex(bytes).padEnd(3 * ROW_BYTES - 1);
  const marks = [];
  let position = 0;
  for (const [index, part] of parts.entries()) {
    if (index % 2) marks.push({ start: 3 * position, end: 3 * (position + part.length) - 1 });
    position += part.length;
  }
  const hex = split(digits, marks, 0, digits.length);
  hex[0] = `${offset.toString(16).padStart(6, "0")}  ${hex[0]}`;
  hex[hex.length - 1] += `  ${bytes.replace(/[^ -~]/g, "·")}`;
  return hex;
}

/**
 * The old and the new side of a group, with unchanged items `before` and `after` it.
 *
 * @param {string} older
 * @param {string} newer
 * @param {Edit[]} group
 * @param {number} before
 * @param {number} after
 * @returns {Side[]}
 */
function sidesOf(older, newer, group, before, after) {
  const span = spanOf(group);
  return [{
    kind: "removed",
    text: older,
    start: Math.max(0, span.oldStart - before),
    end: Math.min(older.length, span.oldEnd + after),
    marks: group.map((edit) => ({ start: edit.oldStart, end: edit.oldEnd })),
  }, {
    kind: "added",
    text: newer,
    start: Math.max(0, span.newStart - before),
    end: Math.min(newer.length, span.newEnd + after),
    marks: group.map((edit) => ({ start: edit.newStart, end: edit.newEnd })),
  }];
}

/**
 * Takes turns between the sides, with up to `length` items of each.
 *
 * @param {Side[]} sides
 * @param {number} length
 * @returns {Generator<Side>}
 */
function* slices(sides, length) {
  const longest = Math.max(...sides.map((side) => side.end - side.start));
  for (let offset = 0; offset < longest; offset += length) {
    for (const side of sides) {
      const start = side.start + offset;
      const end = Math.min(side.end, start + length);
      const marks = side.marks.filter((mark) => mark.end > start && mark.start < end);
      if (start < end) yield { ...side, start, end, marks };
    }
  }
}

/**
 * As `split`, but never within a surrogate pair.
 *
 * @param {string} text
 * @param {Side["marks"]} marks
 * @param {number} start
 * @param {number} end
 */
function textParts(text, marks, start, end) {
  const whole = marks.map((mark) => ({ start: boundary(text, mark.start, -1), end: boundary(text, mark.end) }));
  return split(text, whole, boundary(text, start), boundary(text, end));
}

/**
 * Moves a position in `direction` if it is within a surrogate pair.
 *
 * @param {string} text
 * @param {number} position
 */
const boundary = (text, position, direction = 1) => ((text.codePointAt(position - 1) ?? 0) > 0xffff ? position + direction : position);

/**
 * The `parts` of a row that shows `text` from `start` up to `end`.
 *
 * @param {string} text
 * @param {Side["marks"]} marks
 * @param {number} start
 * @param {number} end
 */
function split(text, marks, start, end) {
  const parts = [];
  let position = start;
  for (const mark of marks) {
    const markStart = Math.max(position, mark.start);
    const markEnd = Math.min(end, mark.end);
    if (markStart >= markEnd) continue;
    parts.push(text.slice(position, markStart), text.slice(markStart, markEnd));
    position = markEnd;
  }
  return [...parts, text.slice(position, end)];
}
