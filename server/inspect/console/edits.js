// Finds the parts in which two sequences differ: of lines, of characters or of bytes.
//
// This is Myers' algorithm ("An O(ND) Difference Algorithm and Its Variations") with limits, so
// that no value blocks the page. Beyond them, the edits are still correct, but no longer minimal.

/** After this many insertions and deletions, a search keeps its best path, and begins again. */
const MAX_DISTANCE = 2_000;
/** Comparisons for one pair of values. What remains after them is one edit. */
const MAX_STEPS = 30_000_000;

/** @typedef {string | string[]} Sequence */
/** @typedef {{ steps: number }} Budget */

/**
 * The old items from `oldStart` up to `oldEnd` are replaced by the new ones from `newStart` up to
 * `newEnd`.
 *
 * @typedef {{ oldStart: number, oldEnd: number, newStart: number, newEnd: number }} Edit
 */

/** @returns {Budget} */
export const newBudget = () => ({ steps: MAX_STEPS });

/**
 * The edits that turn `older` into `newer`, in order.
 *
 * @param {Sequence} older
 * @param {Sequence} newer
 * @param {Budget} budget
 * @returns {Edit[]}
 */
export function findEdits(older, newer, budget) {
  const rest = withoutCommonEnds(older, newer);
  const inPlace = older.length === newer.length ? overwrites(older, newer, rest) : null;
  /** @type {Edit[]} */
  const edits = [];
  while (rest.oldStart < rest.oldEnd && rest.newStart < rest.newEnd && budget.steps > 0) {
    const path = searchPath(older, newer, rest, budget);
    edits.push(...path.edits);
    rest.oldStart = path.oldEnd;
    rest.newStart = path.newEnd;
  }
  if (size([rest]) > 0) edits.push(rest);
  // In a run of equal items, the shortest path may show an overwrite as an insertion and a
  // distant deletion.
  return inPlace && size(inPlace) <= 1.5 * size(edits) ? inPlace : joinEdits(edits, 0);
}

/**
 * Joins the edits that have at most `distance` unchanged items between them.
 *
 * @param {Edit[]} edits
 * @param {number} distance
 */
export const joinEdits = (edits, distance) => groupEdits(edits, distance).map(spanOf);

/**
 * Groups the edits that have at most `distance` unchanged items between them.
 *
 * @param {Edit[]} edits
 * @param {number} distance
 */
export function groupEdits(edits, distance) {
  /** @type {Edit[][]} */
  const groups = [];
  let end = -Infinity;
  for (const edit of edits) {
    if (edit.oldStart - end > distance) groups.push([]);
    groups[groups.length - 1].push(edit);
    end = edit.oldEnd;
  }
  return groups;
}

/**
 * @param {Edit[]} group
 * @returns {Edit}
 */
export function spanOf(group) {
  const { oldEnd, newEnd } = group[group.length - 1];
  return { ...group[0], oldEnd, newEnd };
}

/** @param {Edit[]} edits */
const size = (edits) => edits.reduce((sum, edit) => sum + edit.oldEnd - edit.oldStart + edit.newEnd - edit.newStart, 0);

/**
 * @param {Sequence} older
 * @param {Sequence} newer
 * @returns {Edit}
 */
function withoutCommonEnds(older, newer) {
  const shorter = Math.min(older.length, newer.length);
  let start = 0;
  while (start < shorter && older[start] === newer[start]) start += 1;
  let end = 0;
  while (start + end < shorter && older[older.length - 1 - end] === newer[newer.length - 1 - end]) end += 1;
  return { oldStart: start, oldEnd: older.length - end, newStart: start, newEnd: newer.length - end };
}

/**
 * Compares sequences of the same length position by position.
 *
 * @param {Sequence} older
 * @param {Sequence} newer
 * @param {Edit} range
 */
function overwrites(older, newer, { oldStart, oldEnd }) {
  /** @type {Edit[]} */
  const edits = [];
  for (let end = oldStart; end < oldEnd; end++) {
    const start = end;
    while (end < oldEnd && older[end] !== newer[end]) end += 1;
    if (end > start) edits.push({ oldStart: start, oldEnd: end, newStart: start, newEnd: end });
  }
  return edits;
}

/**
 * Follows the shortest path through `range`, to its end or until a limit is reached.
 *
 * A path that has passed x old and y new items is on the diagonal x - y. `rounds[d][i]` is the
 * largest x after d insertions and deletions on the diagonal 2i - d, or -1 outside the range.
 *
 * @param {Sequence} older
 * @param {Sequence} newer
 * @param {Edit} range
 * @param {Budget} budget
 */
function searchPath(older, newer, range, budget) {
  const { oldStart, newStart } = range;
  const width = range.oldEnd - oldStart;
  const height = range.newEnd - newStart;
  /** @type {Int32Array[]} */
  const rounds = [];
  let best = { distance: 0, index: 0, x: 0, y: 0 };
  for (let distance = 0; distance <= MAX_DISTANCE && budget.steps > 0; distance++) {
    const round = new Int32Array(distance + 1).fill(-1);
    for (let index = 0; index <= distance; index++) {
      const start = distance ? lastStep(rounds[distance - 1], index).x : 0;
      let x = start;
      let y = x - (2 * index - distance);
      if (x < 0 || x > width || y > height) continue;
      while (x < width && y < height && older[oldStart + x] === newer[newStart + y]) {
        x += 1;
        y += 1;
      }
      budget.steps -= 1 + x - start;
      round[index] = x;
      if (x + y > best.x + best.y) best = { distance, index, x, y };
    }
    rounds.push(round);
    if (best.x === width && best.y === height) break;
  }
  const edits = traceBack(rounds, best.distance, best.index, range);
  return { edits, oldEnd: oldStart + best.x, newEnd: newStart + best.y };
}

/**
 * How a path gets from the previous round to a diagonal, and its x then; -1 if none does.
 *
 * @param {Int32Array} previous
 * @param {number} index
 */
function lastStep(previous, index) {
  const afterInsertion = index < previous.length ? previous[index] : -1;
  const afterDeletion = index > 0 && previous[index - 1] >= 0 ? previous[index - 1] + 1 : -1;
  return { x: Math.max(afterInsertion, afterDeletion), isDeletion: afterDeletion > afterInsertion };
}

/**
 * One edit for each step of the path that ends at `rounds[lastDistance][lastIndex]`.
 *
 * @param {Int32Array[]} rounds
 * @param {number} lastDistance
 * @param {number} lastIndex
 * @param {Edit} range
 */
function traceBack(rounds, lastDistance, lastIndex, range) {
  /** @type {Edit[]} */
  const edits = [];
  let index = lastIndex;
  for (let distance = lastDistance; distance > 0; distance--) {
    const { x, isDeletion } = lastStep(rounds[distance - 1], index);
    const oldEnd = range.oldStart + x;
    const newEnd = range.newStart + x - (2 * index - distance);
    edits.push({ oldStart: oldEnd - Number(isDeletion), oldEnd, newStart: newEnd - Number(!isDeletion), newEnd });
    if (isDeletion) index -= 1;
  }
  return edits.toReversed();
}
