// Loads data again and again, and says whether it is still current. All pages load through this.

import { CallError } from "./transport.js";

/** Data is old once its next load has taken this long. */
const OVERDUE_MS = 5000;
/** The pause before a load is repeated that the cluster could not serve. */
const RETRY_SECONDS = 3;

/**
 * @template T
 * @typedef {object} Result
 * @property {"loading" | "fresh" | "old" | "denied" | "failed"} status
 * @property {T | null} data Only a fresh or an old result has data.
 * @property {number | null} loadedAt When the data was requested.
 * @property {Error | null} error Why the last load has failed. Data is also old while a load hangs.
 */

/** @type {Result<never>} */
export const LOADING = { status: "loading", data: null, loadedAt: null, error: null };

/**
 * @template T
 * @param {Result<T>} last
 * @param {Error} error
 * @returns {Result<T>}
 */
function afterFailure(last, error) {
  // The user may no longer see the data.
  if (error instanceof CallError && error.isDenied) return { ...LOADING, status: "denied", error };
  return { ...last, status: last.loadedAt === null ? "failed" : "old", error };
}

/**
 * Whether the same call may succeed once the member or its cluster is back.
 *
 * @param {Error | null} error
 */
const isTemporary = (error) => error instanceof CallError && (error.isOffline || error.lacksQuorum);

/**
 * Calls `load` now and, unless `seconds` is 0, again and again while the page is visible. Passes
 * each new result to `report`.
 *
 * @template T
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @param {number} seconds
 * @param {(result: Result<T>) => void} report
 * @returns {{ reload: () => Promise<void>, stop: () => void }}
 */
export function poll(load, seconds, report) {
  const abort = new AbortController();
  /** @type {Result<T>} */
  let result = LOADING;
  let timer = 0;
  let runs = 0;

  /** @param {Result<T>} next */
  function publish(next) {
    result = next;
    report(result);
  }

  function markOld() {
    if (result.status === "fresh") publish({ ...result, status: "old" });
  }

  async function reload() {
    clearTimeout(timer);
    const run = ++runs;
    if (document.hidden) {
      // Marked now, so that the first picture after the tab returns is not taken for current.
      if (seconds) timer = setTimeout(markOld, OVERDUE_MS);
      return;
    }
    timer = setTimeout(markOld, OVERDUE_MS);
    const loadedAt = Date.now();
    /** @type {Result<T>} */
    let next;
    try {
      next = { status: "fresh", data: await load(abort.signal), loadedAt, error: null };
    } catch (error) {
      next = afterFailure(result, error instanceof Error ? error : new Error(String(error)));
    }
    if (abort.signal.aborted || run !== runs) return;
    clearTimeout(timer);
    publish(next);
    const pause = isTemporary(next.error) ? RETRY_SECONDS : seconds;
    if (pause) timer = setTimeout(reload, pause * 1000);
  }

  document.addEventListener("visibilitychange", () => document.hidden || reload(), { signal: abort.signal });
  void reload();
  return {
    reload,
    stop() {
      abort.abort();
      clearTimeout(timer);
    },
  };
}
