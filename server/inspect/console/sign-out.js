// Signs a user out of all tabs, ends the login on the server, and says how far that has worked.

import { discardLogin, session, storedLogin } from "./api.js";
import { date, duration } from "./format.js";
import { Prose } from "./prose.js";
import { store, useStore } from "./state.js";
import { lastSignOut, markSignOut, newLoginId } from "./tabs.js";
import { CallError, errorOf, post } from "./transport.js";
import { html } from "./vendor/preact.js";

/** @typedef {{ text: string, isWarning?: boolean }} Notice */

const PATH = "/v3/inspect/logout";
const END_NOW = "To end it now, change the user's password.";
const FORGOTTEN = {
  text: `Signed out in this browser. This member no longer knew the session, but others may still accept a copy of its token. ${END_NOW}`,
  isWarning: true,
};

/** What the sign-in page says about the last sign-out. */
const notice = store(/** @type {Notice | null} */ (null));

/**
 * @param {import("./calls.js").Response<typeof PATH>} response
 * @returns {Notice}
 */
function describe({ outcome = "ENDED", expires_at: expiresAt, idle_timeout_s: idleSeconds }) {
  if (outcome === "ENDED") return { text: "Signed out. The session has ended on all members." };
  if (outcome === "SIGNED_TOKEN") {
    const text = `Signed out in this browser. The token is a JWT, so any copy of it stays valid until ${date(expiresAt)}. ${END_NOW}`;
    return { text, isWarning: true };
  }
  const rest = `accept the token until it has not been used for ${duration(Number(idleSeconds))}.`;
  const text = outcome === "NEEDS_UPGRADE"
    ? `Signed out on this member. Any other members ${rest} ${END_NOW} After \`quoratectl upgrade finish\`, signing out ends a session on all members.`
    : `Signed out on this member, but no quorum has confirmed that. Other members may ${rest}`;
  return { text, isWarning: true };
}

/**
 * Does not use `call`, which would wait for a new login if the member has forgotten this one.
 *
 * @param {string} token
 * @returns {Promise<Notice>}
 */
async function endLogin(token) {
  try {
    const exchange = await post(PATH, { token }, token);
    if (!exchange.response.ok) throw await errorOf(exchange);
    return describe(JSON.parse(await exchange.read(exchange.response.text())));
  } catch (error) {
    if (error instanceof CallError && error.reason === "INVALID_TOKEN") return FORGOTTEN;
    const reason = String(error instanceof Error ? error.message : error).replace(/\.$/, "");
    return { text: `Signed out in this browser, but the token may stay valid until it expires (${reason}). ${END_NOW}`, isWarning: true };
  }
}

/** Leaves the page at once, so that a member that hangs cannot keep the user signed in. */
async function signOutThisTab() {
  const hasExpired = session.get().needsLogin;
  const token = discardLogin();
  if (!token) return notice.set(hasExpired ? FORGOTTEN : { text: "Signed out in this browser." });
  const progress = { text: "Ending the session…" };
  notice.set(progress);
  const result = await endLogin(token);
  // The user may have signed in again meanwhile.
  if (notice.get() === progress) notice.set(result);
  return undefined;
}

export function signOut() {
  const { user } = session.get();
  if (user) markSignOut(user, storedLogin().id ?? newLoginId());
  return signOutThisTab();
}

/** The mark of the user at the time of the sign-in. It outlasts a token that has expired. */
let knownMark = storedLogin().lastSignOut ?? null;

function followOtherTabs() {
  const { user } = session.get();
  const mark = user && lastSignOut(user);
  if (!mark || mark === knownMark) return;
  if (mark === storedLogin().id) {
    // The other tab had the same token, and ends it.
    discardLogin();
    notice.set({ text: "You signed out in another tab." });
  } else {
    void signOutThisTab();
  }
}

session.subscribe((/** @type {{ user: string | null, needsLogin: boolean }} */ { user, needsLogin }) => {
  if (needsLogin) return;
  knownMark = user && lastSignOut(user);
  notice.set(null);
});
addEventListener("storage", followOtherTabs);
// A tab gets no events while it is frozen, or in the browser's history.
document.addEventListener("visibilitychange", followOtherTabs);
followOtherTabs();

export function SignOutNotice() {
  /** @type {Notice | null} */
  const current = useStore(notice);
  return current && html`<p class=${current.isWarning ? "notice" : ""} role="status"><${Prose} text=${current.text} /></p>`;
}
