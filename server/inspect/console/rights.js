// Which pages the user may see. The member decides: a page is offered unless its test call is
// denied. The page of a feature that the cluster does not use is hidden, but its address works.

import { call, session } from "./api.js";
import { prefixEnd, toBase64 } from "./bytes.js";
import { cluster } from "./cluster.js";
import { useLive, useStore } from "./state.js";

/** Tests of what a page needs. They are made for all users but root. */
export const needsRoot = async () => false;

/** Any other failure decides nothing, so the test is repeated. */
function falseIfDenied(error) {
  if (error.isDenied) return false;
  throw error;
}

const mayCall = (path, request) => (signal) => call(path, request, signal).then(() => true, falseIfDenied);

export const needsPrefix = (prefix) => mayCall("/v3/kv/range", {
  key: toBase64(prefix || "\0"), range_end: toBase64(prefixEnd(prefix)), count_only: true, serializable: true,
});

/** Seconds between two tests of whether a feature is in use. */
const USE_INTERVAL = 30;

/** Tests of whether a feature is in use: its prefix has a key that the user may read. */
export const hasKeys = (prefix) => async (signal) => {
  const listing = call("/v3/inspect/names", { prefix: toBase64(prefix), limit: 1 }, signal);
  return listing.then(({ names }) => Boolean(names), falseIfDenied);
};

/** The pages that the user may see, and that are in use or open. */
export function useOffered(pages, openPath) {
  const { members, isPartial } = useStore(cluster);
  const { user, needsLogin } = useStore(session);
  const test = async (signal) => isPartial && !needsLogin && Promise.all(pages.map(([, , , needs]) => needs?.(signal)));
  const { data } = useLive(test, [isPartial, user, needsLogin]);
  const permitted = pages.filter(([, , , needs], at) => !needs || (isPartial ? data?.[at] : members));
  const testUse = (signal) => Promise.all(permitted.map(async ([path, , , , isUsed]) => [path, !isUsed || (!needsLogin && (await isUsed(signal)))]));
  const uses = useLive(testUse, [permitted.length, user, needsLogin], USE_INTERVAL);
  // A failed test must not hide the pages that need none.
  const used = new Map(uses.status === "failed" ? permitted.map(([path, , , , isUsed]) => [path, !isUsed]) : uses.data);
  // The links appear together, so that none moves away under the pointer.
  return permitted.filter(([path, , , needs]) => !needs || used.get(path) || (used.has(path) && path === openPath));
}
