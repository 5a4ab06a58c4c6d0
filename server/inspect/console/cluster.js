// What all pages know about the cluster. The member decides what is wrong with it.

import { call, session } from "./api.js";
import { plural } from "./format.js";
import { LOADING, poll } from "./result.js";
import { store } from "./state.js";

const EVERY = 2;
const UNKNOWN = {
  ...LOADING, header: {}, members: null, alarms: [], findings: [], isPartial: false, isCurrent: false, needsPassword: false,
};

/**
 * The last response of `/v3/inspect/members`, with the fields of its `Result`. Its health counts
 * only while `isCurrent`. `isPartial`: the user may not see the state of the members, only their
 * names. Each member then has `is_unknown`. `needsPassword`: without a quorum, the member shows its
 * diagnosis only to a user who signs in.
 */
export const cluster = store(UNKNOWN);
// The next user may have fewer rights.
session.subscribe(({ needsLogin, isInPlace }) => needsLogin && !isInPlace && cluster.set(UNKNOWN));

async function load(signal) {
  let response;
  try {
    response = { isPartial: false, ...(await call("/v3/inspect/members", {}, signal)) };
  } catch (error) {
    // A member denies a call only after a quorum has confirmed its state.
    if (!error.isDenied) throw error;
    response = await loadPartial(signal);
  }
  const { header, members = [], alarms = [], diagnosis, health, dataBytes, isPartial } = response;
  members.sort((a, b) => nameOf(a).localeCompare(nameOf(b), "en", { numeric: true }));
  return { header, members, alarms, findings: diagnosis?.findings ?? [], health, dataBytes, isPartial };
}

async function loadPartial(signal) {
  const [{ members }, { header, leader, dbSizeInUse, errors = [] }] = await Promise.all(
    ["/v3/cluster/member/list", "/v3/maintenance/status"].map((path) => call(path, {}, signal)));
  const known = members.map(({ ID, name, clientURLs, peerURLs, isLearner }) => ({
    id: ID, name, client_urls: clientURLs, peer_urls: peerURLs, is_learner: isLearner, is_leader: ID === leader,
    is_unknown: true,
  }));
  const alarms = errors.flatMap((text) => /alarm:(\w+)/.exec(text)?.[1] ?? []).map((name) => ({ name, cause: `the ${name} alarm is active` }));
  const findings = alarms.map(({ cause }) => ({ check: "alarms", severity: "OUTAGE", problem: cause, action: "sign in with the root role to see the cause" }));
  return { isPartial: true, header, dataBytes: dbSizeInUse, members: known, alarms, diagnosis: { findings } };
}

/** Keeps `cluster` up to date, until the returned function is called. */
export function watchCluster() {
  const publish = ({ data, status, loadedAt, error }) => cluster.set((last) => {
    const isOld = !data && last.members !== null;
    return {
      ...last,
      ...data,
      status: isOld ? "old" : status,
      loadedAt: isOld ? last.loadedAt : loadedAt,
      error,
      isCurrent: status === "fresh",
      needsPassword: Boolean(error?.lacksQuorum),
    };
  });
  const { stop } = poll(load, EVERY, publish);
  return () => {
    stop();
    cluster.set((last) => (last.isCurrent ? { ...last, status: "old", isCurrent: false } : last));
  };
}

/** The members, without any health that is not current. */
export function currentMembers({ members, isCurrent }) {
  if (isCurrent) return members;
  return members?.map(({ id, name, client_urls, peer_urls, is_learner, is_replica }) => (
    { id, name, client_urls, peer_urls, is_learner, is_replica, is_unknown: true }));
}

export const nameOf = (member) => member.name || `member ${BigInt(member.id ?? 0).toString(16)}`;

/** Nothing for a voter that follows. */
export const roleOf = (member) => (member.is_leader ? "leader" : member.is_replica ? "replica" : member.is_learner && "learner");

/** The member that serves this page. */
export const self = ({ header, members }) => members?.find((member) => member.id === header.member_id);

const capitalize = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}`;

/**
 * Why an alarm refuses writes. Its `cause` ends with the consequence: "the disk is full, so writes
 * …".
 */
function refusal({ member_id: id, name, cause }, members) {
  const member = members.find((one) => one.id === id);
  return member?.status?.is_disk_short ? `${nameOf(member)} is out of disk space` : cause.split(", so ")[0].replace("this alarm", `the ${name} alarm`);
}

export const isBlocked = ({ findings }) => findings.some(({ severity }) => severity === "OUTAGE");

/** The verdict while the member gives none. */
function missingVerdict(state) {
  const name = self(state) ? nameOf(self(state)) : "this member";
  if (state.error?.lacksQuorum) {
    return { state: "bad", title: "No quorum", text: `A majority of the members has not responded to ${name}.` };
  }
  const title = state.error?.isOffline ? `No connection to ${name}` : "Cluster health is unknown";
  return { state: "bad", title, text: state.error?.message ?? `Waiting for ${session.get().needsLogin ? "you to sign in" : name}.` };
}

/** One sentence about whether the cluster works, and what it can still lose. */
export function verdict(known) {
  if (!known.isCurrent) return missingVerdict(known);
  const { members, alarms, findings, health, isPartial } = known;
  const voters = members.filter((member) => !member.is_learner);
  const hasError = (member) => (health?.faults ?? []).some(({ member_id: id, peer_id: peer }) => id === member.id && !peer) || findings.some(({ member_id: id, severity }) => id === member.id && severity === "ERROR");
  const up = voters.filter((member) => member.is_reachable && !hasError(member)).length;
  const quorum = Math.floor(voters.length / 2) + 1;
  const spare = Number(health?.tolerated_failures ?? 0);
  if (findings.some(({ check }) => check === "timeline")) {
    return { state: "bad", title: "Two timelines", text: "This cluster may lack acknowledged writes that exist elsewhere." };
  }
  if (!members.some((member) => member.is_leader)) {
    return { state: "bad", title: "No leader", text: `This member has no leader, and this is only its own view. Writes need ${plural(quorum, "member")} that reach each other.` };
  }
  if (alarms.length) {
    const text = isPartial ? "" : `${up} of ${plural(voters.length, "member")} ${up === 1 ? "is" : "are"} up. Reads still work.`;
    return { state: "bad", title: `Writes are blocked: ${refusal(alarms[0], members)}`, text };
  }
  if (isPartial) {
    const text = "Sign in with the root role to see member health.";
    return { state: "", title: "The cluster has a leader and no alarms", text };
  }
  if (isBlocked({ findings })) return { state: "bad", title: "Writes are blocked", text: "" };
  const state = findings.length ? "warn" : "good";
  const attention = findings.length ? ` ${plural(findings.length, "problem")} found.` : "";
  if (voters.length === 1 && up === 1) {
    return { state, title: "1 member is up", text: `Data is not replicated. Run 3 members to tolerate a failure.${attention}` };
  }
  const title = up === voters.length ? `All ${up} members are up` : `${up} of ${plural(voters.length, "member")} are up`;
  if (!health || up < quorum) return { state: "bad", title, text: attention };
  if (spare === 0) return { state: "bad", title, text: `The next member failure may cause quorum loss.${attention}` };
  const failures = plural(spare, up === voters.length ? "member failure" : "more member failure");
  return { state, title, text: `Tolerates ${failures}.${attention}` };
}

/** The findings that `isSelected` accepts, as entries of `Problems`. */
export function problems({ findings, isCurrent }, isSelected = () => true) {
  if (!isCurrent) return [];
  return findings.filter(isSelected).map(({ check, problem, action }) => ({
    name: `${capitalize(check)}:`, cause: `${problem}.`, action: `${capitalize(action)}.`,
  }));
}
