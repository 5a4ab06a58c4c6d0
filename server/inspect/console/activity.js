// How busy the members were during the last hour, which each of them records.

import { call } from "./api.js";
import { latency, measured } from "./format.js";
import { Failure, Missing } from "./parts.js";
import { Plots } from "./plot.js";
import { useLive } from "./state.js";
import { html, useRef, useState } from "./vendor/preact.js";

/** Seconds between the samples of a member, and how many it keeps. */
const EVERY = 5;
const CAPACITY = 720;
/** Events to request for the period of one sample, to find its elections. */
const EVENTS_PER_SAMPLE = 20;
const PERIODS = [[5, "5 minutes"], [15, "15 minutes"], [60, "1 hour"]];

const seconds = (us) => (us ? us / 1e6 : null);

/** Title and format of each plot, and the value of a sample; `null` if nothing was measured. */
const PLOTS = [
  ["Requests per second", (rate) => `${measured(rate)}/s`, ({ requests = 0, duration_ms: ms }) => (1000 * requests) / ms],
  ["Request latency (p99)", latency, (sample) => seconds(sample.request_p99_us)],
  ["Disk sync latency (p99)", latency, (sample) => seconds(sample.sync_p99_us)],
  ["Watches", measured, ({ watches = 0 }) => watches],
];

/** The elections among events, each once, the newest first. */
function electionsOf(events) {
  // The other events of this topic, such as the loss of a leader, can repeat.
  const elections = events.filter((event) => event.topic === "election" && event.is_unique);
  const byTerm = new Map(elections.map((event) => [event.text, event]));
  return [...byTerm.values()].sort((a, b) => b.at - a.at).slice(0, CAPACITY);
}

/**
 * Adds the samples since the `last` response to it. So the page keeps the line of a member that
 * stops, although the member forgets it.
 */
async function load(last, signal) {
  const request = (samples) => call("/v3/inspect/activity", { samples, events: samples * EVENTS_PER_SAMPLE }, signal);
  const before = (id) => last?.members.find((member) => member.id === id);
  const loadedAt = Date.now();
  const missed = last ? Math.ceil(Math.abs(loadedAt - last.loadedAt) / 1000 / EVERY) + 1 : CAPACITY;
  let response = await request(Math.min(missed, CAPACITY));
  const isBack = ({ id, error }) => !error && (!before(id) || before(id).error);
  if (last && response.members?.some(isBack)) response = await request(CAPACITY);
  const members = (response.members ?? []).map(({ samples = [], ...member }) => {
    const fresh = samples.map((sample) => ({ ...sample, at: Number(sample.at) }));
    const older = (before(member.id)?.samples ?? []).filter(({ at }) => at < (fresh[0]?.at ?? Infinity));
    return { ...member, samples: [...older, ...fresh].slice(-CAPACITY) };
  });
  const elections = electionsOf([...(response.events ?? []), ...(last?.elections ?? [])]);
  return { members, elections, loadedAt, clock: Number(response.clock) };
}

/** The plots of all members, or of the one with the id `only`. */
export function Activity({ only }) {
  const last = useRef(null);
  const { data, error } = useLive(async (signal) => (last.current = await load(last.current, signal)), [], EVERY);
  const [chosen, setChosen] = useState(null);
  if (!data) return html`<section><h2>Activity</h2><${Failure} error=${error} /></section>`;
  const members = data.members.map((member, colour) => ({ ...member, colour })).filter(({ id }) => !only || id === only);
  // Unless the user chooses, the shortest period that shows all samples.
  const oldest = Math.min(...members.map(({ samples }) => samples[0]?.at ?? Infinity));
  const minutes = chosen ?? PERIODS.find(([length]) => data.clock - oldest <= length * 60_000)?.[0] ?? 60;
  const from = data.clock - minutes * 60_000;
  const plots = PLOTS.map(([title, format, valueOf]) => ({
    title,
    format,
    lines: members.map(({ name, colour, samples }) => {
      // The clock of another member may be ahead.
      const points = samples.map((sample) => ({ at: Math.min(sample.at, data.clock), value: valueOf(sample) }));
      return { name, colour, points: points.filter(({ at, value }) => at >= from && value !== null) };
    }),
  }));
  return html`
    <section>
      <div class="toolbar titled">
        <h2>Activity</h2>
        <div class="choice" role="group" aria-label="Time range">
          ${PERIODS.map(([length, name]) => html`
            <button aria-pressed=${String(length === minutes)} onClick=${() => setChosen(length)}>${name}</button>`)}
        </div>
      </div>
      <${Failure} error=${error} />
      <${Plots} plots=${plots} elections=${data.elections.filter(({ at }) => at >= from && at <= data.clock)} from=${from} to=${data.clock} />
      <${Missing} members=${members} />
    </section>`;
}
