// Calls to the member that serves this page. The token of a login is in the session storage of the
// tab, so that a reload keeps it. The password is never stored.

import { fromText, toBase64 } from "./bytes.js";
import { store } from "./state.js";
import { lastSignOut, newLoginId } from "./tabs.js";
import { CallError, errorOf, post } from "./transport.js";

const LOGIN = "login";

/** The login from before a reload. A browser may forbid the storage. */
export function storedLogin() {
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

let token = storedLogin().token ?? null;
/**
 * The name and password of a user that has signed in without a quorum, and so has no token yet.
 * They are only in memory, and only until the cluster can issue one.
 */
let pendingLogin = null;
/** Whether the page has shown any data since the last logout. */
let isInUse = false;

function setToken(next, user) {
  token = next;
  pendingLogin = null;
  try {
    if (token) sessionStorage.setItem(LOGIN, JSON.stringify({ user, token, id: newLoginId(), lastSignOut: lastSignOut(user) }));
    else sessionStorage.removeItem(LOGIN);
  } catch {
    // The login then ends with the page.
  }
}

const DIAGNOSIS = "/v3/inspect/members";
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
    const usesPassword = pendingLogin && path === DIAGNOSIS;
    const exchange = await postAs(usesPassword ? basic(pendingLogin) : used, path, request, signal);
    if (exchange.response.ok) {
      isInUse ||= !path.startsWith("/v3/auth/");
      return exchange;
    }
    const error = await errorOf(exchange);
    const needsToken = LOGIN_REASONS.includes(error.reason) || (usesPassword && error.reason === "LOGIN_FAILED");
    if (pendingLogin && needsToken) {
      await finishLogin(pendingLogin);
    } else if (LOGIN_REASONS.includes(error.reason)) {
      expire(used);
      await nextLogin();
    } else {
      throw error;
    }
  }
}

async function postAs(authorization, path, request, signal) {
  const exchange = await post(path, request, authorization, signal);
  // A proxy's error has no such header.
  const mode = exchange.response.headers.get("quorate-console");
  if (mode) access.set(mode === "write");
  return exchange;
}

const basic = ({ name, password }) => `Basic ${toBase64(fromText(`${name}:${password}`))}`;

/** Exchanges the password for a token, once the cluster has a quorum again. */
async function finishLogin(pending) {
  try {
    const issued = await (pending.login ??= authenticate(pending.name, pending.password));
    // The user may have signed out meanwhile. Nobody then gets this token.
    if (pendingLogin === pending) setToken(issued, pending.name);
  } catch (error) {
    pending.login = null;
    if (error.reason !== "LOGIN_FAILED") throw error;
    if (pendingLogin === pending) pendingLogin = null;
  }
}

/**
 * Makes a call, such as `/v3/kv/range`, and returns the response.
 *
 * @template {keyof import("./api-types.js").paths} Path
 * @param {Path} path
 * @param {import("./calls.js").Request<Path>} [request]
 * @param {AbortSignal} [signal]
 * @returns {Promise<import("./calls.js").Response<Path>>}
 */
export async function call(path, request = {}, signal = undefined) {
  const { response, read } = await send(path, request, signal);
  return JSON.parse(await read(response.text()));
}

/** Makes a call that has a stream of responses. */
export async function* stream(path, request = {}, signal = undefined) {
  const { response, read } = await send(path, request, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = [];
  for (;;) {
    const { value, done } = await read(reader.read());
    if (done) break;
    const lines = value.split("\n");
    for (const line of lines.slice(0, -1)) {
      const { result, error } = JSON.parse(rest.join("") + line);
      rest = [];
      if (error) throw new CallError(error.message);
      yield result;
    }
    rest.push(lines.at(-1));
  }
  if (rest.join("").trim()) throw new CallError("The response was cut off.", { isOffline: true });
}

/** Returns a token. */
async function authenticate(name, password) {
  const exchange = await postAs(null, "/v3/auth/authenticate", { name, password });
  if (!exchange.response.ok) throw await errorOf(exchange);
  return JSON.parse(await exchange.read(exchange.response.text())).token;
}

/** Without a quorum, only a user with the root role can sign in, and sees only the diagnosis. */
async function logInWithoutQuorum(name, password) {
  const exchange = await postAs(basic({ name, password }), DIAGNOSIS, {});
  if (!exchange.response.ok) {
    const error = await errorOf(exchange);
    if (!error.lacksQuorum) throw error;
    throw new CallError("This member has no quorum. Until it has, only an account with the root role can sign in. Check the username and password.");
  }
  setToken(null);
  pendingLogin = { name, password };
}

export async function logIn(name, password) {
  try {
    setToken(await authenticate(name, password), name);
  } catch (error) {
    if (error.reason === "AUTH_DISABLED") return leaveLogin();
    if (!error.lacksQuorum && !error.isOffline) throw error;
    await logInWithoutQuorum(name, password);
  }
  session.set({ user: name, needsLogin: false, isInPlace: false });
}

function leaveLogin() {
  setToken(null);
  session.set({ user: null, needsLogin: false, isInPlace: false });
}

/** Leaves the form for signing in if the cluster has no authentication. */
export async function skipNeedlessLogin(signal) {
  if (!session.get().needsLogin) return;
  const { enabled } = await call("/v3/auth/status", {}, signal);
  if (!enabled && session.get().needsLogin) leaveLogin();
}

/** Forgets the login in this tab, and returns its token. sign-out.js ends it on the server. */
export function discardLogin() {
  const discardedToken = token;
  setToken(null);
  isInUse = false;
  session.set({ user: null, needsLogin: true, isInPlace: false });
  return discardedToken;
}
