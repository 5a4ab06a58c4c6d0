// Measures how busy this member is, from its metrics, as long as the page is open.

import { metrics, own } from "./api.js";
import { store } from "./state.js";

/** Seconds between measurements, and how many are kept: five minutes. */
export const EVERY = 2;
export const CAPACITY = 150;

/**
 * The last measurements: requests per second, latencies of requests and disk syncs in seconds,
 * watchers; or `null`.
 */
export const activity = store([]);

const HANDLED = /^grpc_server_handled_total\{|^etcd_http_received_total/;
const WATCHERS = ["etcd_debugging_mvcc_watcher_total", "etcd_debugging_store_watchers"];
const REQUESTS = /^grpc_server_handling_seconds_bucket\{.*grpc_service="etcdserverpb.KV",grpc_type="unary",le="([^"]+)"/;
const SYNCS = /^etcd_disk_wal_fsync_duration_seconds_bucket\{le="([^"]+)"/;

let last = null;

/** Adds up the buckets of histograms by their upper bounds. */
function buckets(values, pattern) {
  const sums = new Map();
  for (const [name, value] of values) {
    const bound = pattern.exec(name)?.[1];
    if (bound) sums.set(bound, (sums.get(bound) ?? 0) + value);
  }
  return sums;
}

/**
 * The duration below which 99 % of what was measured since the last time stayed; null if there was
 * nothing.
 */
function slowest(now, before) {
  const counts = [...now].map(([bound, count]) =>
    [bound === "+Inf" ? Infinity : Number(bound), count - (before.get(bound) ?? 0)]);
  counts.sort(([a], [b]) => a - b);
  const total = counts.at(-1)?.[1] ?? 0;
  if (total <= 0) return null;
  let [lower, below] = [0, 0];
  for (const [bound, count] of counts) {
    if (count >= 0.99 * total) {
      return bound === Infinity ? lower : lower + (bound - lower) * ((0.99 * total - below) / (count - below));
    }
    [lower, below] = [bound, count];
  }
  return null;
}

function total(values) {
  let sum = 0;
  for (const [name, value] of values) if (HANDLED.test(name)) sum += value;
  return sum;
}

export async function measure(signal) {
  const point = { rate: null, latency: null, sync: null, watchers: null };
  try {
    const values = await metrics(signal);
    const now = {
      at: performance.now(),
      total: total(values),
      own: own.calls,
      requests: buckets(values, REQUESTS),
      syncs: buckets(values, SYNCS),
    };
    point.watchers = WATCHERS.reduce((sum, name) => sum + (values.get(name) ?? 0), 0);
    if (last && now.total >= last.total) {
      const others = now.total - last.total - (now.own - last.own);
      point.rate = Math.max(0, others) / ((now.at - last.at) / 1000);
      point.latency = slowest(now.requests, last.requests);
      point.sync = slowest(now.syncs, last.syncs);
    }
    last = now;
  } catch (error) {
    if (signal.aborted) throw error;
    last = null;
  }
  activity.set((old) => [...old, point].slice(-CAPACITY));
}
