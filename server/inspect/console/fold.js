// Joins pages of folded revisions. A page may continue a row of an earlier one.
//
// The rules are those of the member, in operations/history/src/fold.rs.

import { commonPrefix, fromBase64, toBase64 } from "./bytes.js";
import { plain } from "./text.js";

/** Updates with a longer pause between them are separate events. */
const MAX_PAUSE_MS = 60_000;

/** The revisions of a row, also if it has only one. */
const foldedOf = ({ folded, revision, written_at: time }) =>
  folded ?? { count: 1, first_revision: revision, first_written_at: time };

function continues(row, older) {
  if (row.user !== older.user) return false;
  if (row.undo || older.undo) return JSON.stringify(row.undo) === JSON.stringify(older.undo);
  const isUpdate = older.previous_revision && row.previous_revision === older.revision;
  return isUpdate && Math.abs(foldedOf(row).first_written_at - older.written_at) <= MAX_PAUSE_MS;
}

/** The counts, the prefix and the summary of an undo or a bulk write with further steps. */
function addSteps(row, older) {
  const [created, updated, deleted] = ["created", "updated", "deleted"].map((field) =>
    Number(row[field] ?? 0) + Number(older[field] ?? 0));
  const prefix = commonPrefix([row.key, older.key].map((key) => fromBase64(key)));
  const folder = prefix.replace(/\/[^/]*$/, "/");
  const [label = ""] = /^(undo of|rollback to) \d+: /.exec(row.summary) ?? [];
  const counts = label ? { deleted, restored: created + updated } : { deleted, updated, created };
  const phrases = Object.entries(counts).filter(([, count]) => count > 0)
    .map(([verb, count]) => `${verb} ${count} ${count === 1 ? "key" : "keys"}`);
  const summary = label + phrases.join(", ") + (folder && ` under ${plain(folder)}`);
  return { created, updated, deleted, key: toBase64(folder), summary };
}

/** Returns `rows`, followed by those of `page` that do not continue one of them. */
export function joinPage(rows, page) {
  const joined = [...rows];
  for (const older of page) {
    const position = joined.findIndex((row) => continues(row, older));
    if (position < 0) {
      joined.push(older);
      continue;
    }
    const row = joined[position];
    const count = Number(foldedOf(row).count) + Number(foldedOf(older).count);
    const fields = row.undo ? addSteps(row, older) : { previous_revision: older.previous_revision };
    joined[position] = { ...row, ...fields, folded: { ...foldedOf(older), count } };
  }
  return joined;
}
