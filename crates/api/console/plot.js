// Plots of measurements over the last minutes.

import { html, useState } from "./vendor/preact.js";

const WIDTH = 300;
const HEIGHT = 80;

/** A round number that is at least `value`: 1, 2 or 5 times a power of ten. */
function ceiling(value) {
  if (!(value > 0)) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((factor) => factor * power).find((limit) => limit >= value);
}

/** Splits points at missing values, which are `null`. */
function segments(points, x, y) {
  const lines = [[]];
  points.forEach((point, at) => {
    if (point === null) lines.push([]);
    else lines.at(-1).push(`${x(at).toFixed(1)},${y(point).toFixed(1)}`);
  });
  return lines.filter((line) => line.length);
}

/**
 * A line over time. `points` are values or `null`, the newest one last; `capacity` is the number of
 * points that fit. `hovered` is shared by several plots, so that all of them show the same moment.
 */
function Plot({ title, points, capacity, every, format, hovered, setHovered }) {
  const top = ceiling(Math.max(...points.map((point) => point ?? 0)));
  const x = (at) => WIDTH * (1 - (points.length - 1 - at) / (capacity - 1));
  const y = (value) => HEIGHT - (HEIGHT - 2) * (value / top);
  const back = Math.min(hovered ?? 0, points.length - 1);
  const shown = points.at(-1 - back) ?? null;
  const onMove = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const right = 1 - (event.clientX - box.left) / box.width;
    setHovered(Math.max(0, Math.min(points.length - 1, Math.round(right * (capacity - 1)))));
  };
  const label = `${title}: ${shown === null ? "unknown" : format(shown)}`;
  return html`
    <figure class="plot">
      <figcaption>
        <span>${title}</span>
        <b>${shown === null ? "–" : format(shown)}</b>
        <small>${hovered === null ? "now" : `${back * every} s ago`}</small>
      </figcaption>
      <div class="area" onPointerMove=${onMove} onPointerLeave=${() => setHovered(null)}>
        <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" role="img" aria-label=${label}>
          ${segments(points, x, y).map((line) => html`
            <polygon points=${`${line[0].split(",")[0]},${HEIGHT} ${line.join(" ")} ${line.at(-1).split(",")[0]},${HEIGHT}`} />
            <polyline points=${line.join(" ")} />`)}
          ${hovered !== null && html`<line x1=${x(points.length - 1 - back)} x2=${x(points.length - 1 - back)} y1="0" y2=${HEIGHT} />`}
        </svg>
        <span class="top">${format(top)}</span>
      </div>
    </figure>`;
}

/** Several plots side by side, with a common time. */
export function Plots({ plots, capacity, every }) {
  const [hovered, setHovered] = useState(null);
  return html`
    <div class="plots">
      ${plots.map((plot) => html`
        <${Plot} key=${plot.title} ...${plot} capacity=${capacity} every=${every} hovered=${hovered} setHovered=${setHovered} />`)}
    </div>`;
}
