// Numbers, sizes and times as text.

const whole = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const number = (value) => whole.format(value ?? 0);

/** A rate or another measured value, as exactly as it matters. */
export function measured(value) {
  const digits = value >= 100 ? 0 : value >= 1 ? 1 : 2;
  return value.toLocaleString("en", { maximumFractionDigits: digits });
}

export function size(bytes) {
  let value = Number(bytes ?? 0);
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  while (value >= 1000 && units.length > 1) {
    value /= 1024;
    units.shift();
  }
  return `${short.format(value)} ${units[0]}`;
}

export function duration(seconds) {
  for (const [unit, length] of [["day", 86400], ["hour", 3600], ["minute", 60]]) {
    if (seconds >= 2 * length) return plural(Math.floor(seconds / length), unit);
  }
  return plural(Math.max(0, Math.floor(seconds)), "second");
}

/** A duration in seconds, as short as a plot's label. */
export function latency(seconds) {
  if (seconds < 0.001) return `${short.format(seconds * 1e6)} µs`;
  return seconds < 1 ? `${short.format(seconds * 1e3)} ms` : `${short.format(seconds)} s`;
}

/** `3 keys`, `1 key`. */
export const plural = (count, noun) => `${number(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;

export const percent = (part, of) => (part > 0 && part < of / 100 ? "less than 1%" : `${Math.round((100 * part) / of)}%`);

/** How long ago a time in milliseconds was. */
export function ago(ms) {
  const seconds = (Date.now() - Number(ms)) / 1000;
  return seconds < 2 ? "just now" : `${duration(seconds)} ago`;
}

/** The date and time of milliseconds, in the reader's time zone. */
export const date = (ms) => new Date(Number(ms)).toLocaleString("sv");

/** Lease and member ids, as etcd's programs print them. */
export const id = (value) => BigInt.asUintN(64, BigInt(value ?? 0)).toString(16);
