// The page of one member: its id, URLs and state, how busy it is, and what has happened to it.

import { Activity } from "./activity.js";
import { cluster, currentMembers, nameOf, problems, roleOf, self } from "./cluster.js";
import { RecentEvents } from "./events.js";
import { date, id, number, plural, size } from "./format.js";
import { Failure, Heading, Problems } from "./parts.js";
import { useStore } from "./state.js";
import { html } from "./vendor/preact.js";

const Urls = ({ urls = [] }) => (urls.length ? urls.map((url) => html`<div class="key">${url}</div>`) : "none yet");

const Facts = ({ facts }) => html`
  <dl class="facts">${facts.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;

function certificate({ flag, file, days_left: days = 0 }) {
  return [`--${flag}`, html`<span class="key">${file}</span>, ${days < 0 ? "expired" : `${plural(days, "day")} left`}`];
}

function State({ member: { status, entries_behind: behind } }) {
  const quota = Number(status.quota ?? 0) ? ` of ${size(status.quota)}` : "";
  return html`
    <section>
      <h2>Status</h2>
      <${Facts} facts=${[
        ["Version", status.version],
        ["Started", date(status.started_at)],
        ["Term", number(status.raft_term)],
        ["Applied index", number(status.raft_applied_index)],
        ["Entries behind", number(behind)],
        ["Data size", `${size(status.db_size_in_use)}${quota}`],
        ["Size on disk", size(status.db_size)],
        ["Disk free", size(status.disk_free)],
        ...(status.certificates ?? []).map(certificate),
      ]} />
    </section>`;
}

function describeRole(member) {
  const role = roleOf(member);
  if (member.is_unknown) return `Role: ${role || "voter"}. Its health is unknown.`;
  if (!member.is_reachable) return `This ${member.is_learner ? role : "voter"} is not responding.`;
  return `Role: ${role || "follower"}.`;
}

/** `rest`: the member's id in hexadecimal. */
export function Member({ rest }) {
  const state = useStore(cluster);
  if (!state.members) return html`<${Heading} title="Member" /><${Failure} error=${state.error} />`;
  const member = currentMembers(state).find((one) => id(one.id) === rest);
  if (!member) {
    return html`
      <${Heading} title="Member not found" />
      <p class="empty">The cluster has no member with ID ${rest}. It may have been removed. <a href="#/">All members</a></p>`;
  }
  const isSelf = member.id === self(state)?.id;
  const url = member.client_urls?.find((one) => /^https?:\/\//.test(one));
  const note = `${describeRole(member)}${isSelf ? " You are connected to this member." : ""}`;
  return html`
    <${Heading} title=${nameOf(member)} note=${note}>
      ${url && !isSelf && html`<a class="button" href="${url}/ui/">Open console</a>`}
    <//>
    <${Facts} facts=${[
      ["ID", html`<span class="key">${id(member.id)}</span>`],
      ["Client URLs", html`<${Urls} urls=${member.client_urls} />`],
      ["Peer URLs", html`<${Urls} urls=${member.peer_urls} />`],
    ]} />
    <${Problems} found=${problems(state, (finding) => finding.member_id === member.id)} />
    ${member.status && html`<${State} member=${member} />`}
    ${!state.isPartial && html`<${Activity} only=${member.id} /><${RecentEvents} only=${member.id} count=${20} />`}`;
}
