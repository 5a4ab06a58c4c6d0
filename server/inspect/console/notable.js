// Chooses the few deletions that the Changes page shows first, so that no queue fills that table.

import { fromBase64 } from "./bytes.js";

/** @typedef {import("./api-types.js").components["schemas"]["quorate.RevisionSummary"]} Row */

/**
 * The number of keys that one deletion of a row has removed. A queue's row has many deletions.
 *
 * @param {Row} row
 */
const keysAtOnce = ({ deleted = "0", folded, undo }) => Number(deleted) / (undo ? 1 : Number(folded?.count ?? 1));

/**
 * Prefers large deletions, and takes a second one from the same user and top-level folder only
 * after the first of all others. Keeps the order of the rows.
 *
 * @param {Row[]} rows The newest first.
 * @param {number} count
 */
export function notableDeletions(rows, count) {
  const bySize = rows.toSorted((a, b) => keysAtOnce(b) - keysAtOnce(a));
  const sources = Map.groupBy(bySize, ({ user, key }) => JSON.stringify([user, /^\/?[^/]*/.exec(fromBase64(key))?.[0]]));
  const firstOfEach = Array.from(sources.values(), ([largest]) => largest);
  const chosen = new Set([...new Set([...firstOfEach, ...bySize])].slice(0, count));
  return rows.filter((row) => chosen.has(row));
}
