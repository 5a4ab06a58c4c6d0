// The banner above each page whose data is not current, and why it is not.

import { cluster, nameOf, self } from "./cluster.js";
import { date } from "./format.js";
import { oldResults, useStore } from "./state.js";
import { html } from "./vendor/preact.js";

/** @typedef {import("./api-types.js").components["schemas"]["quorate.Member"]} Member */

/**
 * @typedef {object} Staleness
 * @property {string} title What was observed.
 * @property {number | null} since The time of the oldest data on the page, if that is known.
 * @property {Member[]} others Members whose consoles may know more.
 */

/**
 * Why the page may not be current; `null` if it is.
 *
 * @returns {Staleness | null}
 */
export function useStaleness() {
  const state = useStore(cluster);
  /** @type {number[]} */
  const times = [...useStore(oldResults).values()];
  if (state.status === "old") times.push(state.loadedAt);
  const since = times.length ? Math.min(...times) : null;
  const localMember = self(state);
  const name = localMember ? nameOf(localMember) : "This member";
  /** @type {Member[]} */
  const members = state.members ?? [];
  const others = members.filter((member) => member !== localMember && /^https?:/.test(member.client_urls?.[0] ?? ""));
  if (state.error?.lacksQuorum) return { title: `${name} has no quorum`, since, others };
  if (state.isCurrent && !members.some((member) => member.is_leader)) {
    return { title: `${name} has no leader`, since, others };
  }
  if (state.error?.isOffline) return { title: `${name} is not responding`, since, others };
  if (since === null) return null;
  return { title: "This page is not up to date", since, others: state.isCurrent ? [] : others };
}

/** @param {{ staleness: Staleness }} props */
export function StaleBanner({ staleness: { title, since, others } }) {
  const age = since === null ? "Data may be out of date." : `Showing data as of ${date(since).slice(11)}.`;
  return html`
    <div class="lost" role="alert">
      <b>${title}.</b> ${age}
      ${others.length > 0 && html` Other members: ${others.map((member) => html`<${ConsoleLink} member=${member} /> `)}`}
    </div>`;
}

/** @param {{ member: Member }} props */
const ConsoleLink = ({ member }) => html`<a href="${member.client_urls?.[0]}/ui/${location.hash}">${nameOf(member)}</a>`;
