// Sentences of the server, which put commands between backticks.

import { html } from "./vendor/preact.js";

/** @param {{ text?: string }} props */
export function Prose({ text = "" }) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));
}
