// What all pages know about the cluster, and what an operator should do next.

import { call, session } from "./api.js";
import { duration, percent, plural, size } from "./format.js";
import { store } from "./state.js";

const UNKNOWN = { header: {}, members: null, alarms: [], reported: [], isPartial: false, error: null };

/**
 * The last response of `/v3/inspect/members`, and the error of the last attempt. `isPartial`: the
 * user may not see the state of the members, only their names. Each member then has `is_unknown`.
 * `reported`: its `problems`.
 */
export const cluster = store(UNKNOWN);
// The next user may have fewer rights.
session.subscribe(({ needsLogin, isInPlace }) => needsLogin && !isInPlace && cluster.set(UNKNOWN));

const CERTIFICATE_DAYS = 30;
const MAX_CLOCK_MS = 1000;
const MIN_FREE_BYTES = 1 << 30;

async function load(signal) {
  try {
    return { isPartial: false, ...(await call("/v3/inspect/members", {}, signal)) };
  } catch (error) {
    if (error.status !== 403) throw error;
  }
  const [{ members }, { header, leader, dbSizeInUse, errors = [] }] = await Promise.all(
    ["/v3/cluster/member/list", "/v3/maintenance/status"].map((path) => call(path, {}, signal)));
  const known = members.map(({ ID, name, clientURLs, peerURLs, isLearner }) => ({
    id: ID, name, client_urls: clientURLs, peer_urls: peerURLs, is_learner: isLearner, is_leader: ID === leader,
    is_unknown: true,
  }));
  const alarms = errors.map((text) => ({
    member_id: /memberID:(\d+)/.exec(text)?.[1], name: /alarm:(\w+)/.exec(text)?.[1],
    cause: "this alarm is active, so writes are rejected", action: "sign in with the root role to see the cause",
  }));
  return { isPartial: true, header, dataBytes: dbSizeInUse, members: known, alarms: alarms.filter(({ name }) => name) };
}

export async function refresh(signal) {
  try {
    const { header, members = [], alarms = [], problems: reported = [], advice, dataBytes, isPartial } = await load(signal);
    members.sort((a, b) => nameOf(a).localeCompare(nameOf(b), "en", { numeric: true }));
    cluster.set({ header, members, alarms, reported, advice, dataBytes, isPartial, error: null });
  } catch (error) {
    if (!signal.aborted) cluster.set((old) => ({ ...old, error }));
  }
}

export const nameOf = (member) => member.name || `member ${BigInt(member.id ?? 0).toString(16)}`;

/** Nothing for a voter that follows. */
export const roleOf = (member) => (member.is_leader ? "leader" : member.is_replica ? "replica" : member.is_learner && "learner");

/** The member that serves this page. */
export const self = ({ header, members }) => members?.find((member) => member.id === header.member_id);

const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1).replace(/\.?$/, ".")}`;

/**
 * Why an alarm refuses writes. Its `cause` ends with the consequence: "the disk is full, so writes
 * …".
 */
function refusal({ member_id: id, name, cause }, members) {
  const member = members.find((one) => one.id === id);
  return member?.status?.is_disk_short ? `${nameOf(member)} is out of disk space` : cause.split(", so ")[0].replace("this alarm", `the ${name} alarm`);
}

/** One sentence about whether the cluster works, and what it can still lose. */
export function verdict({ members, alarms, reported = [], advice, isPartial }) {
  const voters = members.filter((member) => !member.is_learner);
  const up = voters.filter((member) => member.is_reachable).length;
  const quorum = Math.floor(voters.length / 2) + 1;
  const spare = up - quorum;
  const conflict = reported.find((problem) => problem.is_conflict);
  if (conflict) return { state: "bad", title: conflict.name, text: "This cluster may lack acknowledged writes that exist elsewhere." };
  if (!members.some((member) => member.is_leader)) {
    const text = `Writes are unavailable until ${plural(quorum, "member")} can reach each other.${advice ? ` ${advice}` : ""}`;
    return { state: "bad", title: "No leader", text };
  }
  if (alarms.length) {
    const text = isPartial ? "" : `${up} of ${plural(voters.length, "member")} ${up === 1 ? "is" : "are"} up. Reads still work.`;
    return { state: "bad", title: `Writes are blocked: ${refusal(alarms[0], members)}`, text };
  }
  if (isPartial) {
    const text = "Sign in with the root role to see member health.";
    return { state: "", title: "The cluster has a leader and no alarms", text };
  }
  if (up === voters.length && members.some(({ status }) => status?.backup?.error)) {
    const text = `${up === 1 ? "The only member is" : `All ${up} members are`} up. Reads and writes are not affected.`;
    return { state: "warn", title: "Continuous backup is failing", text };
  }
  if (voters.length === 1) {
    const text = "Data is not replicated. Run 3 members to tolerate a failure.";
    return { state: "good", title: "1 member is up", text };
  }
  const title = up === voters.length ? `All ${up} members are up` : `${up} of ${voters.length} members are up`;
  if (spare <= 0) return { state: "bad", title, text: "The next member failure will cause quorum loss." };
  const failures = plural(spare, up === voters.length ? "member failure" : "more member failure");
  return { state: up === voters.length ? "good" : "warn", title, text: `Tolerates ${failures}.` };
}

export function memberProblems(member, alarms) {
  const name = nameOf(member);
  const status = member.status ?? {};
  const free = Number(status.disk_free ?? 0);
  const ahead = Math.abs(Number(member.clock_ahead_ms ?? 0));
  const found = [];
  const add = (cause, action) => found.push({ name, cause, action });
  if (member.is_unknown) return found;
  if (!member.is_reachable) {
    const { cause, is_alive: isAlive } = member.failure ?? {};
    const action = isAlive ? "It is running and may have newer writes. Keep its data, and fix this cause." : "Start it, or run quoratectl status for the next step.";
    add(`is not responding${cause ? `: ${cause}` : ""}.`, action);
    return found;
  }
  if (status.quarantine) {
    const action = "It should repair itself from the other members. If it does not, check its log.";
    add(`is not serving clients: ${status.quarantine}.`, action);
  }
  const freeSpace = "Free up space on its data volume.";
  // The alarm says more about a full disk.
  const hasAlarm = alarms.some((alarm) => alarm.member_id === member.id && alarm.name === "NOSPACE");
  if (status.is_disk_short && !hasAlarm) add("is out of disk space and is rejecting writes.", freeSpace);
  else if (member.status && !status.is_disk_short && free < Math.min(MIN_FREE_BYTES, Number(status.db_size ?? 0))) add(`has only ${size(free)} of disk space left.`, freeSpace);
  for (const { work, stuck_ms: stuck = 0, cause } of status.work_problems ?? []) {
    const state = Number(stuck) > 0 ? `has made no progress for ${duration(Number(stuck) / 1000)}` : "keeps failing";
    if (work === "log") add(`has a stalled disk: its log writer ${state}.`, "Check its volume. Do not stop any other member.");
    else add(`reports that its ${work} task ${state}: ${cause}.`, "Run quoratectl doctor.");
  }
  for (const { file, days_left: days = 0 } of status.certificates ?? []) {
    if (days >= CERTIFICATE_DAYS) continue;
    const when = days < 0 ? "an expired certificate" : `a certificate that expires in ${plural(days, "day")}`;
    add(`has ${when}: ${file}.`, "Replace the file. The member reloads it automatically.");
  }
  if (ahead > MAX_CLOCK_MS) {
    const action = "Check time synchronization (NTP) on its host.";
    add(`has a clock skew of ${duration(ahead / 1000)}.`, action);
  }
  return found;
}

/** What is wrong with the continuous backup, as `quoratectl doctor` reports it. */
export function backupProblems({ members }) {
  const known = (members ?? []).filter((member) => member.status);
  const failing = known.filter(({ status }) => status.backup?.error);
  // While the leader cannot write, its followers do not see it write, either.
  const leader = failing.find((member) => member.is_leader);
  const found = (leader ? [leader] : failing).map((member) => ({
    name: nameOf(member),
    cause: `cannot write the backup to ${member.status.backup.url}: ${member.status.backup.error}.`,
    action: "New writes will not be backed up until this is fixed.",
  }));
  const target = ({ status: { backup } }) => (backup ? `${backup.url}${backup.is_encrypted ? " (encrypted)" : ""}` : "not set");
  if (new Set(known.map(target)).size > 1) {
    found.push({
      name: "Backup:", cause: `Members have different --backup-to settings (${known.map((one) => `${nameOf(one)}: ${target(one)}`).join(", ")}).`,
      action: "Only the leader writes the backup. Restart the members one at a time with the same value.",
    });
  }
  return found;
}

/** Everything that needs attention, each with its cause and the next step. */
export function problems({ members, alarms, reported = [] }) {
  const found = alarms.map(({ member_id: id, name, cause, action }) => {
    const member = members.find((one) => one.id === id);
    return { name: member ? `${nameOf(member)}: ${name}.` : `${name}.`, cause: sentence(cause), action: sentence(action) };
  });
  found.unshift(...reported.map(({ name, cause, action }) => ({ name: `${name}:`, cause: `${cause}.`, action: sentence(action) })));
  found.push(...members.flatMap((member) => memberProblems(member, alarms)), ...backupProblems({ members }));
  const status = members.find((member) => member.status)?.status ?? {};
  const [used, quota] = [Number(status.db_size_in_use ?? 0), Number(status.quota ?? 0)];
  if (quota && used > 0.8 * quota && !alarms.length) {
    const effect = status.growing_kind ? `${status.growing_kind} is growing, and its writes will be rejected` : "Writes will be rejected";
    found.push({
      name: "Quota:", cause: `${percent(used, quota)} used. ${effect} when live data fills it.`,
      action: "Check the Growth page to see what is using the space, or raise --quota-backend-bytes.",
    });
  }
  const versions = new Set(members.map((member) => member.status?.version).filter(Boolean));
  if (versions.size > 1) {
    found.push({ name: "Mixed versions:", cause: `Members are running ${[...versions].join(" and ")}.`, action: "Finish the upgrade." });
  }
  return found;
}
