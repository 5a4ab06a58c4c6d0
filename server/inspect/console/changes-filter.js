// The filter of the Changes page is part of its address, so that Back and a reload keep it.

import { fromText, fromUrl, toText, toUrl } from "./bytes.js";

/**
 * The fields of the form. `prefix` is a byte string, and `since` and `until` are local times.
 * @typedef {Record<(typeof TEXTS)[number] | "prefix", string>
 *   & Record<(typeof FLAGS)[number], boolean>} FilterValues
 */

const TEXTS = /** @type {const} */ (["namespace", "kind", "since", "until"]);
const FLAGS = /** @type {const} */ (["deletions", "objects", "routine"]);

/**
 * @param {string} query Such as `?prefix=/app/&deletions`.
 * @returns {FilterValues}
 */
export function parseFilter(query) {
  /** @type {Map<string, string>} */
  const fields = new Map();
  for (const field of query.slice(1).split("&")) {
    const [name = "", ...value] = field.split("=");
    fields.set(name, fromUrl(value.join("=")));
  }
  /** @param {string} name */
  const text = (name) => toText(fields.get(name) ?? "") ?? "";
  return {
    prefix: fields.get("prefix") ?? "",
    namespace: text("namespace"),
    kind: text("kind"),
    since: text("since"),
    until: text("until"),
    deletions: fields.has("deletions"),
    objects: fields.has("objects"),
    routine: fields.has("routine"),
  };
}

/**
 * The address of the Changes page with a filter.
 * @param {FilterValues} values
 */
export function filterLink(values) {
  const fields = values.prefix ? [`prefix=${toUrl(values.prefix)}`] : [];
  for (const name of TEXTS) {
    if (values[name]) fields.push(`${name}=${toUrl(fromText(values[name]))}`);
  }
  fields.push(...FLAGS.filter((name) => values[name]));
  return fields.length > 0 ? `#/changes/?${fields.join("&")}` : "#/changes";
}
