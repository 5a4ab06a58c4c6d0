// Calls to the member that serves this page. The token of a login is in the session storage of the
// tab, so that a reload keeps it. The password is never stored.

import { store } from "./state.js";

const LOGIN = "login";

/** The login from before a reload. A browser may forbid the storage. */
function storedLogin() {
  try {
    return JSON.parse(sessionStorage.getItem(LOGIN)) ?? {};
  } catch {
    return {};
  }
}

/**
 * The user that is logged in, if any, and whether a login is needed now. `isInPlace`: the page was
 * already in use, so it keeps its content, and calls wait for the login.
 */
export const session = store({ user: storedLogin().user ?? null, needsLogin: false, isInPlace: false });
/** Whether this member allows changes by the console. A restart can change it. */
export const access = store(document.documentElement.dataset.access === "write");
/** Whether this member answered the last call, and since when not. */
export const connection = store({ lostAt: null });

let token = storedLogin().token ?? null;
/** Whether the page has shown any data since the last logout. */
let isInUse = false;

/**
 * A call that failed. `isOffline`: the member did not answer. Decide by that, `status` or
 * `reason`, never by the message.
 */
class CallError extends Error {
  constructor(message, { isOffline = false, status = 0, reason = null } = {}) {
    super(message);
    this.isOffline = isOffline;
    this.status = status;
    this.reason = reason;
  }
}

function setToken(next, user) {
  token = next;
  try {
    if (token) sessionStorage.setItem(LOGIN, JSON.stringify({ user, token }));
    else sessionStorage.removeItem(LOGIN);
  } catch {
    // The login then ends with the page.
  }
}

const LOGIN_REASONS = ["INVALID_TOKEN", "NO_USER"];

/**
 * Notes that a token, or none, is not accepted any more. A late response must not end a newer
 * login.
 */
function expire(used) {
  if (token !== used || session.get().needsLogin) return;
  setToken(null);
  session.set(({ user }) => ({ user, needsLogin: true, isInPlace: isInUse }));
}

/** Waits until the user has logged in again. */
const nextLogin = () => new Promise((resolve, reject) => {
  const check = ({ needsLogin, isInPlace }) => {
    if (needsLogin && isInPlace) return;
    stop();
    if (needsLogin) reject(new CallError("Sign in to continue."));
    else resolve();
  };
  const stop = session.subscribe(check);
  check(session.get());
});

/**
 * Sends a request, again after a login if the member has forgotten the last one: it then did not
 * execute the call.
 */
async function send(path, request, signal) {
  for (;;) {
    const used = token;
    const response = await post(path, request, signal);
    if (response.ok) {
      isInUse ||= !path.startsWith("/v3/auth/");
      return response;
    }
    const message = messageOf(await response.text());
    const reason = response.headers.get("quorate-reason");
    if (!LOGIN_REASONS.includes(reason)) {
      throw failure(message, { status: response.status, reason });
    }
    expire(used);
    await nextLogin();
  }
}

async function post(path, request, signal) {
  const headers = { "Content-Type": "application/json" };
  if (token) headers.Authorization = token;
  let response;
  try {
    response = await fetch(`/ui${path}`, { method: "POST", headers, body: JSON.stringify(request), signal });
  } catch (error) {
    if (signal?.aborted) throw error;
    connection.set((old) => ({ lostAt: old.lostAt ?? Date.now() }));
    throw new CallError("This member is not responding.", { isOffline: true });
  }
  connection.set((old) => (old.lostAt ? { lostAt: null } : old));
  access.set(response.headers.get("quorate-console") === "write");
  return response;
}

function messageOf(text) {
  try {
    const { message, error } = JSON.parse(text);
    return message ?? error?.message ?? text;
  } catch {
    return text;
  }
}

const failure = (message, details) => new CallError(message.replace(/^etcdserver: /, "").trim(), details);

/** Makes a call, such as `/v3/kv/range`, and returns the response. */
export async function call(path, request = {}, signal = undefined) {
  const response = await send(path, request, signal);
  return response.json();
}

/** Makes a call that has a stream of responses. */
export async function* stream(path, request = {}, signal = undefined) {
  const response = await send(path, request, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = [];
  for (;;) {
    const { value, done } = await reader.read();
    if (done) break;
    const lines = value.split("\n");
    for (const line of lines.slice(0, -1)) {
      const { result, error } = JSON.parse(rest.join("") + line);
      rest = [];
      if (error) throw failure(error.message);
      yield result;
    }
    rest.push(lines.at(-1));
  }
  if (rest.join("").trim()) throw new CallError("The response was cut off.", { isOffline: true });
}

export async function logIn(name, password) {
  const login = await call("/v3/auth/authenticate", { name, password });
  setToken(login.token, name);
  session.set({ user: name, needsLogin: false, isInPlace: false });
}

export function logOut() {
  setToken(null);
  isInUse = false;
  session.set({ user: null, needsLogin: true, isInPlace: false });
}
