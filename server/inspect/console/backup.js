// The page Backup: the state of the continuous backup, and a snapshot of all keys, users and
// leases.

import { call, stream } from "./api.js";
import { fromBase64, toArray } from "./bytes.js";
import { cluster, nameOf, problems, self } from "./cluster.js";
import { date, duration, number, size } from "./format.js";
import { Bar, Failure, Heading, Problems, save, Table } from "./parts.js";
import { useLive, useStore } from "./state.js";
import { html, useRef, useState } from "./vendor/preact.js";

/** Seconds between two listings of the backup. An object store charges for each. */
const EVERY = 30;

async function download(signal, onProgress) {
  // Browsers keep large blobs on disk, so a long snapshot does not need as much memory.
  const parts = [];
  let done = 0;
  for await (const { blob, remaining_bytes: rest = 0 } of stream("/v3/maintenance/snapshot", {}, signal)) {
    parts.push(new Blob([toArray(fromBase64(blob))]));
    done += parts.at(-1).size;
    onProgress({ done, all: done + Number(rest) });
  }
  return new Blob(parts);
}

/** A sentence about the continuous backup, which only the leader writes. */
function summary({ members, isPartial, isCurrent }) {
  if (isPartial) return "Sign in with the root role to see the backup status.";
  if (!isCurrent) return "Status unavailable: the cluster has not reported it recently.";
  const leader = members.find((member) => member.is_leader);
  if (!leader?.status) return "Status unavailable: the leader writes the backup, and no leader is responding.";
  const { backup, clock } = leader.status;
  if (!backup) return "Continuous backup is off. To enable it, start every member with --backup-to.";
  const location = `${backup.url} (${backup.is_encrypted ? "" : "not "}encrypted)`;
  const target = backup.error ? `The backup to ${location} is failing.` : `${nameOf(leader)} is backing up to ${location}.`;
  if (!Number(backup.complete_at ?? 0)) return `${target} ${nameOf(leader)} has not confirmed a complete backup yet.`;
  const age = duration((Number(clock) - Number(backup.complete_at)) / 1000);
  return `${target} Last successful upload: ${age} ago, up to revision ${backup.revision}.`;
}

/** Changes when the backup fails, resumes or gets a full copy. Its windows then change, too. */
function milestoneOf({ members }) {
  const backup = members.find((member) => member.is_leader)?.status?.backup;
  return `${Boolean(backup?.error)} ${backup?.copied_at}`;
}

const PERIOD_COLUMNS = [
  { name: "From", cell: (period) => html`<time class="date">${date(period.first_at ?? 0)}</time>` },
  { name: "To", cell: (period) => html`<time class="date">${date(period.last_at ?? 0)}</time>` },
  { name: "Duration", cell: (period) => duration((Number(period.last_at ?? 0) - Number(period.first_at ?? 0)) / 1000), kind: "number" },
  { name: "Revisions", cell: (period) => `${number(period.first_revision)} to ${number(period.last_revision)}`, kind: "number" },
];

function Periods({ milestone }) {
  const { data, error } = useLive((signal) => call("/v3/inspect/backup/periods", {}, signal), [milestone], EVERY);
  const { periods = [], copies = [] } = data ?? {};
  const newest = copies.at(-1);
  return html`
    <h2>Restore windows</h2>
    <${Failure} error=${error} />
    ${!data && !error && html`<p class="quiet" role="status">Listing the backup…</p>`}
    ${data && html`<${Table} label="Restore windows" columns=${PERIOD_COLUMNS} rows=${periods.toReversed()} empty="None. The backup location has no full copy of this cluster." />`}
    ${newest && html`
      <p class="facts-line">
        ${!error && html`<span>You can restore to any revision within a window${periods.length > 1 ? ". Between windows, only keys that were not compacted remain: see quoratectl backup list" : ""}.</span>`}
        <span>${copies.length > 1 ? `Latest of ${number(copies.length)} full copies` : "Full copy"}: ${date(newest.taken_at)}, ${size(newest.bytes)}</span>
      </p>`}`;
}

export function Backup() {
  const known = useStore(cluster);
  const { header } = known;
  const [state, setState] = useState({});
  const abort = useRef(null);
  const start = async () => {
    abort.current = new AbortController();
    setState({ done: 0, all: 0 });
    try {
      const name = `quorate-${new Date().toISOString().slice(0, 16).replace(/[T:]/g, "-")}.db`;
      const blob = await download(abort.current.signal, setState);
      save(blob, name);
      setState({ saved: { name, bytes: blob.size } });
    } catch (error) {
      setState(abort.current.signal.aborted ? {} : { error });
    }
  };
  const { done, all, saved, error } = state;
  return html`
    <${Heading} title="Backup" note="A snapshot is a point-in-time copy of all keys, users and leases, in etcd's format.">
      ${done === undefined ? html`<button class="primary" onClick=${start}>Download snapshot</button>`
        : html`<button onClick=${() => abort.current.abort()}>Cancel</button>`}
    <//>
    <${Failure} error=${error} />
    ${done !== undefined && html`<p role="status"><${Bar} part=${done / all} isFull=${false} /> ${size(done)} of ${size(all)}</p>`}
    ${saved && html`<p role="status">Saved ${saved.name}, ${size(saved.bytes)}.</p>`}
    <${Problems} found=${problems(known, ({ check }) => check === "backups" || check === "timeline")} />
    <section>
      <h2>Continuous backup</h2>
      <p>${known.members && summary(known)}</p>
      ${self(known)?.status?.backup && html`<${Periods} milestone=${milestoneOf(known)} />`}
      <h2>Restore a snapshot</h2>
      <p>The command below creates a single-member cluster. Run the command on one machine only; each further machine would become a separate cluster. To restore a larger cluster, see "All members are lost" in the troubleshooting guide.</p>
      <pre class="value">quorate restore --from ${saved?.name ?? "FILE"} --data-dir DIR</pre>
      <p>The restored cluster starts at a much higher revision, so clients reload their keys. Stop Vault first. For Patroni, add <code>--without-leased-keys</code>.</p>
      <h2>Save a snapshot from the command line</h2>
      <pre class="value">quoratectl snapshot save FILE</pre>
      ${header.revision && html`<p class="quiet">Current revision: ${header.revision}</p>`}
    </section>`;
}
