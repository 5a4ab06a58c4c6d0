// Everything that other clients have changed in a key while the user was editing it.

import { number } from "./format.js";
import { exists, expires, expiryText } from "./row.js";
import { Comparison } from "./value.js";
import { html } from "./vendor/preact.js";

/** @typedef {import("./row.js").Row} Row */

/**
 * One sentence for each difference.
 *
 * @param {Row} base
 * @param {Row} now
 */
function differences(base, now) {
  const sentences = [];
  if (now.create_revision !== base.create_revision) {
    sentences.push(`The key was deleted, and created again at revision ${number(now.create_revision)}.`);
  }
  if (expiryText(now) !== expiryText(base) || now.ttlEndsAt !== base.ttlEndsAt) {
    sentences.push(`Expires: ${expiryText(base)} → ${expiryText(now)}.`);
  }
  if (now.value !== base.value) return [...sentences, "The value was changed:"];
  if (sentences.length) return [...sentences, "The value is the same."];
  return [`The key was written again at revision ${number(now.mod_revision)}, with the same value and expiry.`];
}

/** @param {{ name: string, base: Row, now: Row }} props */
export function Conflict({ name, base, now }) {
  if (!exists(now)) {
    return html`
      <p class="notice" role="alert">
        Not saved: this key was deleted while you were editing it.
        ${expires(base) && ` It was due to expire ${expiryText(base)}. To recreate it, choose when it expires.`}
      </p>`;
  }
  return html`
    <div class="notice" role="alert">
      <p>Not saved: this key was changed while you were editing it.</p>
      <ul class="risks">${differences(base, now).map((text) => html`<li>${text}</li>`)}</ul>
      ${now.value !== base.value && html`
        <${Comparison} name=${name} older=${base.value} newer=${now.value} revision=${now.mod_revision} />`}
    </div>`;
}
