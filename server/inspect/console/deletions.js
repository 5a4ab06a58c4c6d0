// The Deletions page: deleted Kubernetes objects by incident, the newest first, each with the
// command that recovers it.

import { call } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { ago, date, number, plural } from "./format.js";
import { Failure, Heading, keyLink } from "./parts.js";
import { Command, Coverage, HOUR_MS, moment, ObjectFields, objectFilter, TimeField, useSearch } from "./search.js";
import { Lines } from "./text.js";
import { html, useState } from "./vendor/preact.js";

const PERIODS = [["1 hour", 1], ["6 hours", 6], ["24 hours", 24], ["7 days", 168]];

const Incident = ({ incident: { title, namespace, deleted_at: at, object_count: count, objects, command, notes = [] } }) => html`
  <li>
    <div class="toolbar">
      <h2><${Lines} text=${title} />${namespace && html`<span class="quiet"> in <${Lines} text=${namespace} /></span>`}</h2>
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

function Incidents({ values }) {
  const until = moment(values.until, 999);
  const since = { time: Math.max(1, (until?.time ?? Date.now()) - values.hours * HOUR_MS) };
  const request = { since, until, filter: objectFilter(values) };
  const { data, error, isSearching } = useSearch((withBackup, signal) => call("/v3/inspect/deletions", { ...request, with_backup: withBackup }, signal));
  return html`
    <${Failure} error=${error} />
    <${Coverage} data=${data} isSearching=${isSearching} />
    <ol class="incidents" aria-label="Deletions">
      ${data?.incidents?.map((incident) => html`<${Incident} key=${incident.command} incident=${incident} />`)}
    </ol>
    ${data && !data.incidents && !isSearching && html`<p class="empty">No deletions found in this time range.</p>`}
    ${data?.incomplete_until && html`<p class="notice">There are too many deletions in this time range. Those up to ${date(data.incomplete_until.time)} may be missing.</p>`}
    ${data?.more && html`<p class="notice">Older deletions are not shown. Filter by namespace or kind, or set an earlier Until time.</p>`}`;
}

export function Deletions() {
  const [values, setValues] = useState({ hours: 1, searches: 0 });
  const onSubmit = (event) => {
    event.preventDefault();
    setValues({ ...Object.fromEntries(new FormData(event.target)), searches: values.searches + 1 });
  };
  return html`
    <${Heading} title="Deletions" note="Deleted Kubernetes objects, newest first. Each command asks for confirmation before making changes." />
    <form class="fields filter" onSubmit=${onSubmit}>
      <${ObjectFields} />
      <label class="field">Time range<select name="hours">${PERIODS.map(([name, hours]) => html`<option value=${hours}>${name}</option>`)}</select></label>
      <${TimeField} label="Until" name="until" />
      <button class="primary">Search</button>
    </form>
    <${Incidents} key=${values.searches} values=${values} />`;
}
