// The age of a list that is loaded once, because it is costly or would move under the pointer.

import { cluster } from "./cluster.js";
import { date } from "./format.js";
import { useStore } from "./state.js";
import { html, useRef, useState } from "./vendor/preact.js";

/**
 * Give it a `key` that changes whenever the list is loaded again.
 *
 * @param {{ onRefresh?: () => void }} props
 */
export function AsOf({ onRefresh }) {
  const [loadedAt] = useState(Date.now);
  /** @type {string | undefined} */
  const revision = useStore(cluster).header.revision;
  const firstRevision = useRef(revision);
  firstRevision.current ??= revision;
  return html`
    <p class="quiet as-of">
      As of ${date(loadedAt).slice(11)}.${revision !== firstRevision.current && " The cluster has had writes since."}
      ${onRefresh && html` <button onClick=${onRefresh}>Reload</button>`}
    </p>`;
}
