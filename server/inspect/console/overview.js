// The page Overview: whether the cluster works, what to do next, its members, and their load.

import { Activity } from "./activity.js";
import { cluster, currentMembers, problems, roleOf, self, verdict } from "./cluster.js";
import { RecentEvents } from "./events.js";
import { duration, number, percent, plural, size } from "./format.js";
import { DiagnosisLogin } from "./login.js";
import { Mark, UNKNOWN_MEMBERS } from "./mark.js";
import { Bar, MemberLink, Problems, Table } from "./parts.js";
import { useStore } from "./state.js";
import { html } from "./vendor/preact.js";

/** Fewer entries than this are in progress, not behind. */
const IN_PROGRESS = 100;

/**
 * How far the log of a member reaches, compared with the leader's. Each tenth of the track is a
 * tenfold lag.
 */
function Track({ member, hasLeader }) {
  if (!member.is_reachable && !member.is_unknown) return html`<span class="track lost"><i /></span> <span>unreachable</span>`;
  if (!member.status || !hasLeader) return html`<span class="quiet">unknown</span>`;
  const entries = Number(member.entries_behind ?? 0);
  const behind = entries < IN_PROGRESS ? 0 : entries;
  const part = Math.max(0.04, 1 - Math.log10(1 + behind) / 10);
  return html`
    <span class="track" aria-hidden="true"><i style=${{ width: `${100 * part}%` }} /></span>
    <span>${behind ? `${number(behind)} ${Number(behind) === 1 ? "entry" : "entries"} behind` : "up to date"}</span>`;
}

function Certificate({ certificates = [] }) {
  if (!certificates.length) return html`<span class="quiet">none</span>`;
  const days = Math.min(...certificates.map((one) => Number(one.days_left ?? 0)));
  return days < 0 ? "expired" : `${plural(days, "day")} left`;
}

function Name({ member, isSelf }) {
  const [link, role] = [html`<${MemberLink} member=${member} />`, roleOf(member)];
  return html`${isSelf ? html`<b>${link}</b>` : link} ${role && html`<span class=${`role ${role}`}>${role}</span>`}`;
}

function columns(localMember, { members, isPartial, isCurrent }) {
  const name = { name: "Member", cell: (member) => html`<${Name} member=${member} isSelf=${member.id === localMember?.id} />` };
  if (isPartial || !isCurrent) return [name, { name: "Client URLs", kind: "wide", cell: ({ client_urls: urls = [] }) => html`<span class="key">${urls.join(", ")}</span>` }];
  const hasLeader = members.some((member) => member.is_leader);
  const hasCertificates = members.some(({ status }) => status?.certificates?.length);
  const status = (show) => ({ status }) => (status ? show(status) : html`<span class="quiet">unknown</span>`);
  return [
    name,
    { name: "Replication", kind: "wide", cell: (member) => html`<${Track} member=${member} hasLeader=${hasLeader} />` },
    { name: "Data size", cell: status((one) => size(one.db_size_in_use)), kind: "number" },
    { name: "Disk free", cell: status((one) => size(one.disk_free)), kind: "number" },
    ...(hasCertificates ? [{ name: "Certificate", cell: status((one) => html`<${Certificate} certificates=${one.certificates} />`) }] : []),
    { name: "Uptime", cell: status((one) => duration((Number(one.clock) - Number(one.started_at)) / 1000)), kind: "number" },
    { name: "Version", cell: status((one) => one.version) },
  ];
}

function Quota({ member }) {
  const { db_size_in_use: used = 0, quota = 0 } = member?.status ?? {};
  if (!Number(quota)) return null;
  return html`<span class="quota"><${Bar} part=${used / quota} /> ${percent(used, quota)} of ${size(quota)} quota used</span>`;
}

function Members({ state }) {
  const localMember = self(state);
  return html`
    <section>
      <h2>Members</h2>
      <${Table} label="Members" columns=${columns(localMember, state)} rows=${currentMembers(state)} id=${(member) => member.id} />
      <p class="facts-line">
        <span>Term ${number(state.header.raft_term)}</span>
        <span>Revision ${number(state.header.revision)}</span>
        ${state.dataBytes && html`<span>${size(state.dataBytes)} of data</span>`}
        <${Quota} member=${localMember} />
      </p>
    </section>`;
}

export function Overview() {
  const state = useStore(cluster);
  if (state.status === "loading") return html`<h1 tabindex="-1">Overview</h1><p class="empty">Loading…</p>`;
  const { state: health, title, text } = verdict(state);
  return html`
    <header class=${`verdict ${health}`}>
      <${Mark} members=${currentMembers(state) ?? UNKNOWN_MEMBERS} />
      <div><h1 tabindex="-1">${title}</h1><p>${text}</p></div>
    </header>
    ${state.needsPassword && html`<${DiagnosisLogin} />`}
    <${Problems} found=${problems(state)} />
    ${state.members && html`<${Members} state=${state} />`}
    ${state.members && !state.isPartial && html`<${Activity} /><${RecentEvents} count=${5} />`}`;
}
