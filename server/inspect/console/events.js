// The page Events: what has happened to the cluster, as its members have seen it.

import { call } from "./api.js";
import { ago, date } from "./format.js";
import { Failure, Heading, MemberLink, Missing, Table } from "./parts.js";
import { useLive } from "./state.js";
import { html, useState } from "./vendor/preact.js";

const EVERY = 3;
const MAX_EVENTS = 1000;
const TOPICS = {
  "": "All", election: "Elections", member: "Members", alarm: "Alarms", restart: "Restarts", repair: "Repairs", backup: "Backups",
};

const useEvents = (events) => useLive((signal) => call("/v3/inspect/activity", { events }, signal), [], EVERY);

function Sentence({ event: { member_id: id, member_name: name, text, is_problem: isProblem } }) {
  const subject = id ? html`<${MemberLink} member=${{ id, name }} />` : "The cluster";
  return html`<span class=${isProblem ? "event problem" : "event"}>${subject} ${text}</span>`;
}

function seenBy({ seen_by: names = [] }, members) {
  return names.length > 1 && names.length === members.length ? "all" : names.join(", ");
}

const columns = (members) => [
  { name: "Time", cell: ({ at }) => html`<time class="date" title=${ago(at)}>${date(at)}</time>` },
  { name: "Event", kind: "wide", cell: (event) => html`<${Sentence} event=${event} />` },
  { name: "Seen by", cell: (event) => html`<span class="quiet">${seenBy(event, members)}</span>` },
];

const EventTable = ({ data: { events = [], members = [] }, filter }) => html`
  <div class="event-list">
    <${Table} label="Events" columns=${columns(members)} rows=${events.filter(filter)} empty="No events." />
  </div>`;

/** The newest events, for another page: of the cluster, or of the member with the id `only`. */
export function RecentEvents({ only, count }) {
  const { data, error } = useEvents(only ? MAX_EVENTS : count);
  const events = data?.events?.filter((event) => !only || event.member_id === only).slice(0, count);
  return html`
    <section>
      <div class="toolbar titled"><h2>Recent events</h2><a href="#/events">All events</a></div>
      <${Failure} error=${error} />
      ${data && html`<${EventTable} data=${{ ...data, events }} filter=${() => true} />`}
    </section>`;
}

export function Events() {
  const { data, error } = useEvents(MAX_EVENTS);
  const [topic, setTopic] = useState("");
  return html`
    <${Heading} title="Events" note="Events recorded by each member since it last started." />
    <div class="toolbar">
      <div class="choice" role="group" aria-label="Category">
        ${Object.entries(TOPICS).map(([one, name]) => html`
          <button aria-pressed=${String(one === topic)} onClick=${() => setTopic(one)}>${name}</button>`)}
      </div>
    </div>
    <${Failure} error=${error} />
    ${data && html`
      <${Missing} members=${data.members} />
      <${EventTable} data=${data} filter=${(event) => !topic || event.topic === topic} />`}`;
}
