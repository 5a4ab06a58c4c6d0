// The sign of the cluster, which is also its state.

import { html } from "./vendor/preact.js";

/** For a cluster of which nothing is known. */
export const UNKNOWN_MEMBERS = [{ is_unknown: true }, { is_unknown: true }, { is_unknown: true }];

/**
 * One bar for each member; the leader's is higher. A member that is not reachable is an outline;
 * one whose state is unknown is grey.
 */
export function Mark({ members }) {
  const bars = members?.length ? members : [{}, { is_leader: true }, {}];
  return html`
    <svg class="mark" viewBox="0 0 ${bars.length * 5} 14" aria-hidden="true">
      ${bars.map((member, at) => {
        const top = member.is_leader ? 0.5 : 4.5;
        const kind = member.is_unknown ? "unknown" : members && !member.is_reachable ? "lost" : "";
        return html`<rect class=${kind} x=${at * 5 + 0.75} y=${top} width="3.5" height=${13.5 - top} rx="1" />`;
      })}
    </svg>`;
}
