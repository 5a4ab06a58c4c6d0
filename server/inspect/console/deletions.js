// Deleted Kubernetes objects by incident, the newest first, each with the command that recovers it.
// The Changes page shows them with its deletions filter.

import { call } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { ago, date, number, plural } from "./format.js";
import { Failure, keyLink } from "./parts.js";
import { Command, Coverage, HOUR_MS, useSearch } from "./search.js";
import { Lines } from "./text.js";
import { html } from "./vendor/preact.js";

const Incident = ({ incident: { title, namespace, deleted_at: at, object_count: count, objects, command, notes = [] } }) => html`
  <li>
    <div class="toolbar">
      <h3><${Lines} text=${title} />${namespace && html`<span class="quiet"> in <${Lines} text=${namespace} /></span>`}</h3>
      ${at && html`<time class="quiet">${date(at)}, ${ago(at)}</time>`}
    </div>
    <${Command} text=${command} />
    ${notes.map((note) => html`<p class="quiet">${note}</p>`)}
    <details>
      <summary>${plural(count, "object")}</summary>
      <ul>
        ${objects.map(({ key, name }) => html`<li><a class="key" href="${keyLink(fromBase64(key))}?history"><${Lines} text=${name} /></a></li>`)}
        ${count > objects.length && html`<li>and ${number(count - objects.length)} more</li>`}
      </ul>
    </details>
  </li>`;

/** `filter`: a `RevisionsRequest`. Without `since`, one hour is searched. */
export function Incidents({ filter }) {
  const since = filter.since ?? { time: Math.max(1, (filter.until?.time ?? Date.now()) - HOUR_MS) };
  const request = { since, until: filter.until, filter: filter.filter };
  const { data, error, isSearching } = useSearch((withBackup, signal) => call("/v3/inspect/deletions", { ...request, with_backup: withBackup }, signal));
  // Incidents require read permission for all objects.
  if (error?.status === 403) return null;
  return html`
    <h2>Deleted Kubernetes objects</h2>
    <p class="quiet">${!filter.since && "Showing one hour. Set Since to search further back. "}Each command asks for confirmation before making changes.</p>
    <${Failure} error=${error} />
    <${Coverage} data=${data} isSearching=${isSearching} />
    <ol class="incidents" aria-label="Deletions">
      ${data?.incidents?.map((incident) => html`<${Incident} key=${incident.command} incident=${incident} />`)}
    </ol>
    ${data && !data.incidents && !isSearching && html`<p class="empty">No deleted objects found in ${data.gaps ? "the history that is available" : "this time range"}.</p>`}
    ${data?.incomplete_until && html`<p class="notice">There are too many deletions in this time range. Those up to ${date(data.incomplete_until.time)} may be missing.</p>`}
    ${data?.more && html`<p class="notice">Older deletions are not shown. Filter by namespace or kind, or set an earlier Until time.</p>`}`;
}
