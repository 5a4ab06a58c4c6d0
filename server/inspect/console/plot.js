// Plots of measurements over time, with one line for each member.

import { date, plural } from "./format.js";
import { html, useState } from "./vendor/preact.js";

const WIDTH = 600;
const HEIGHT = 100;
const MINUTE = 60_000;
/** The number of colours for lines in pages.css. */
const COLOURS = 5;
/** A line is interrupted where measurements are further apart, in milliseconds. */
const MAX_GAP = 12_000;

/** A round number that is at least `value`: 2, 4, 6 or 10 times a power of ten. */
function ceiling(value) {
  if (!(value > 0)) return 2;
  const power = 10 ** Math.floor(Math.log10(value));
  return [2, 4, 6, 10].map((factor) => factor * power).find((limit) => limit >= value);
}

/** Round times for the axis. */
function ticks(from, to) {
  const step = [1, 3, 10].map((minutes) => minutes * MINUTE).find((one) => (to - from) / one <= 6);
  const times = [];
  for (let at = Math.ceil(from / step) * step; at <= to; at += step) times.push(at);
  return times;
}

/** An SVG path. Each part begins with a line of no length, so that a single point is a dot. */
const path = (points, x, y) => points.map(({ at, value }, index) => {
  const position = `${x(at).toFixed(1)},${y(value).toFixed(1)}`;
  return index && at - points[index - 1].at <= MAX_GAP ? `L${position}` : `M${position}h0`;
}).join("");

/** The point that is nearest to a time, unless there is a gap. */
function nearest(points, time) {
  const distance = ({ at }) => Math.abs(at - time);
  return points.filter((point) => distance(point) <= MAX_GAP).sort((a, b) => distance(a) - distance(b))[0];
}

/**
 * Each of `lines` has a `name`, the number of its `colour`, and `points` with `at` and `value`.
 * `hovered` is a time that several plots share, so that all of them show the same moment.
 */
function Plot({ title, lines, format, elections, from, to, hovered, setHovered }) {
  const top = ceiling(Math.max(...lines.map(({ points }) => Math.max(...points.map(({ value }) => value)))));
  const x = (at) => (WIDTH * (at - from)) / (to - from);
  const y = (value) => HEIGHT - HEIGHT * (value / top);
  const onMove = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    setHovered(from + ((to - from) * (event.clientX - box.left)) / box.width);
  };
  const valueOf = ({ points }) => {
    const point = nearest(points, hovered ?? to);
    return point ? format(point.value) : "–";
  };
  const colour = (line) => `colour-${line.colour % COLOURS}`;
  const times = ticks(from, to);
  return html`
    <figure class="plot">
      <figcaption><span>${title}</span><small>${hovered === null ? "now" : date(hovered).slice(11)}</small></figcaption>
      <ul class="legend">
        ${lines.map((line) => html`<li class=${colour(line)}>${line.name} <b>${valueOf(line)}</b></li>`)}
      </ul>
      <div class="area" onPointerMove=${onMove} onPointerLeave=${() => setHovered(null)}>
        <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
          ${times.map((at) => html`<line class="grid" x1=${x(at)} x2=${x(at)} y1="0" y2=${HEIGHT} />`)}
          <line class="grid" x1="0" x2=${WIDTH} y1=${HEIGHT / 2} y2=${HEIGHT / 2} />
          ${elections.map(({ at }) => html`<line class="election" x1=${x(at)} x2=${x(at)} y1="0" y2=${HEIGHT} />`)}
          ${lines.map((line) => html`<path class=${colour(line)} d=${path(line.points, x, y)} />`)}
          ${hovered !== null && html`<line x1=${x(hovered)} x2=${x(hovered)} y1="0" y2=${HEIGHT} />`}
        </svg>
        <div class="scale" aria-hidden="true"><span>${format(top)}</span><span>${format(top / 2)}</span><span>0</span></div>
      </div>
      <div class="axis" aria-hidden="true">
        ${times.filter((at) => Math.abs(x(at) / WIDTH - 0.5) < 0.46).map((at) => html`
          <time style=${{ left: `${(100 * x(at)) / WIDTH}%` }}>${date(at).slice(11, 16)}</time>`)}
      </div>
    </figure>`;
}

/** Explains the marks of elections, and names the latest one. */
function ElectionLegend({ elections }) {
  if (!elections.length) return null;
  const [{ at, member_name: name, text }] = elections;
  return html`<p class="elections"><a href="#/events">${plural(elections.length, "election")}</a>: ${name} ${text} at ${date(at).slice(11)}.</p>`;
}

/** Several plots side by side, from one time to another. `elections`: events, the newest first. */
export function Plots({ plots, elections, from, to }) {
  const [hovered, setHovered] = useState(null);
  return html`
    <div class="plots">
      ${plots.map((plot) => html`
        <${Plot} key=${plot.title} ...${plot} elections=${elections} from=${from} to=${to} hovered=${hovered} setHovered=${setHovered} />`)}
    </div>
    <${ElectionLegend} elections=${elections} />`;
}
