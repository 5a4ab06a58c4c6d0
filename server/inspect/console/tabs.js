// Lets all tabs of this console notice that a user has signed out.
//
// A duplicated tab has a copy of the token, and may be asleep or closed during the sign-out. So a
// message would not do: the local storage has a mark for each user, which every sign-out replaces.
// A login remembers the mark of its time, and ends when it finds another one.

/** @param {string} user */
const keyOf = (user) => `signed-out/${user}`;

/** A text that no other login has. It is no secret. */
export const newLoginId = () => crypto.getRandomValues(new Uint32Array(2)).join("-");

/**
 * The id of the user's login that has signed out last. A browser may forbid the storage.
 *
 * @param {string} user
 */
export function lastSignOut(user) {
  try {
    return localStorage.getItem(keyOf(user));
  } catch {
    return null;
  }
}

/**
 * @param {string} user
 * @param {string} loginId
 */
export function markSignOut(user, loginId) {
  try {
    localStorage.setItem(keyOf(user), loginId);
  } catch {
    // Such a browser has no session storage either, so no other tab has a copy of the token.
  }
}
