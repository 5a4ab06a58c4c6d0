// Which pages the user may see. The member decides: a page is offered unless its test call is
// denied.

import { call, session } from "./api.js";
import { prefixEnd, toBase64 } from "./bytes.js";
import { cluster } from "./cluster.js";
import { useLive, useStore } from "./state.js";

/** Tests of what a page needs. They are made for all users but root of the default store. */
export const needsOperator = async () => false;

const mayCall = (path, request) => (signal) => call(path, request, signal).then(() => true, (error) => error.status !== 403);

export const needsRoot = mayCall("/v3/auth/user/list", {});

export const needsLeases = mayCall("/v3/lease/leases", {});

export const needsPrefix = (prefix) => mayCall("/v3/kv/range", {
  key: toBase64(prefix || "\0"), range_end: toBase64(prefixEnd(prefix)), count_only: true, serializable: true,
});

/** Of pages with a path, title, content and perhaps a test, those that the user may see. */
export function useOffered(pages) {
  const { members, isPartial } = useStore(cluster);
  const { user, needsLogin } = useStore(session);
  const test = async (signal) => isPartial && !needsLogin && Promise.all(pages.map(([, , , needs]) => needs?.(signal)));
  const { data } = useLive(test, [isPartial, user, needsLogin]);
  return pages.filter(([, , , needs], at) => !needs || (isPartial ? data?.[at] : members));
}
