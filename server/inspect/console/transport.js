// One request to the member that serves this page. No other module calls `fetch`.

/** A member gives up a request that needs a quorum after about 7 seconds. */
const HEALTH_TIMEOUT_MS = 10_000;
const DEFAULT_TIMEOUT_MS = 30_000;
const LONG_TIMEOUT_MS = 15 * 60_000;

const HEALTH_PATHS = new Set([
  "/v3/auth/authenticate",
  "/v3/auth/status",
  "/v3/cluster/member/list",
  "/v3/inspect/members",
  "/v3/maintenance/status",
]);

/** These may read the whole backup, or the whole store. */
const LONG_PATHS = new Set([
  "/v3/inspect/bulk-write",
  "/v3/inspect/deletions",
  "/v3/inspect/range-at",
  "/v3/inspect/recover",
  "/v3/inspect/revisions",
  "/v3/inspect/undo",
  "/v3/inspect/usage",
]);

/** The member responds, but cannot get the cluster to. */
const NO_QUORUM_REASONS = new Set(["LEADER_CHANGED", "NO_LEADER", "TIMED_OUT"]);

/** A call that failed. Decide by its fields, never by its message. */
export class CallError extends Error {
  /**
   * @param {string} message
   * @param {{ isOffline?: boolean, status?: number, reason?: string | null }} [details]
   */
  constructor(message, { isOffline = false, status = 0, reason = null } = {}) {
    super(message.replace(/^etcdserver: /, "").trim());
    /** No complete response has arrived, so a write may have succeeded. */
    this.isOffline = isOffline;
    this.status = status;
    this.reason = reason;
    this.isDenied = status === 403;
    this.lacksQuorum = NO_QUORUM_REASONS.has(reason ?? "");
  }
}

/**
 * @typedef {object} Exchange A response whose headers have arrived.
 * @property {Response} response
 * @property {<T>(step: Promise<T>) => Promise<T>} read Limits the time for a part of the body.
 */

/**
 * Sends a request. The headers of the response, and each `read` of its body, have a timeout.
 *
 * @param {string} path
 * @param {object} request
 * @param {string | null} authorization
 * @param {AbortSignal} [signal]
 * @returns {Promise<Exchange>}
 */
export async function post(path, request, authorization, signal) {
  const limitMs = timeoutOf(path);
  const timeout = new AbortController();
  /** @type {Exchange["read"]} */
  const read = async (step) => {
    const timer = setTimeout(() => timeout.abort(), limitMs);
    try {
      return await step;
    } catch (error) {
      if (signal?.aborted) throw error;
      const text = timeout.signal.aborted ? `has not responded within ${limitMs / 1000} s` : "is not responding";
      throw new CallError(`This member ${text}.`, { isOffline: true });
    } finally {
      clearTimeout(timer);
    }
  };
  const headers = new Headers({ "Content-Type": "application/json" });
  if (authorization) headers.set("Authorization", authorization);
  const response = await read(fetch(`/ui${path}`, {
    method: "POST",
    headers,
    body: JSON.stringify(request),
    signal: signal ? AbortSignal.any([signal, timeout.signal]) : timeout.signal,
  }));
  return { response, read };
}

/**
 * The error that a response without success describes.
 *
 * @param {Exchange} exchange
 */
export async function errorOf({ response, read }) {
  const details = { status: response.status, reason: response.headers.get("quorate-reason") };
  const text = await read(response.text());
  const isJson = response.headers.get("content-type")?.startsWith("application/json");
  /** @type {{ message?: string, error?: { message?: string } }} */
  const body = isJson ? JSON.parse(text) : {};
  return new CallError(body.message ?? body.error?.message ?? text, details);
}

/** @param {string} path */
function timeoutOf(path) {
  if (HEALTH_PATHS.has(path)) return HEALTH_TIMEOUT_MS;
  return LONG_PATHS.has(path) ? LONG_TIMEOUT_MS : DEFAULT_TIMEOUT_MS;
}
