// Sums up what each user on each host does, over all members and connections.

/** @typedef {import("./api-types.js").components["schemas"]} Schemas */
/** @typedef {Schemas["quorate.Client"] & { rate?: number }} Connection */
/** @typedef {Schemas["quorate.ClientTotal"]} Total */

/**
 * @typedef {object} Group
 * @property {string} key
 * @property {string} host
 * @property {string} user
 * @property {Connection[]} connections Those that are open.
 * @property {Total[]} totals One for each member that has counted writes or leases.
 */

const UNIX_SOCKET = "Unix socket";

/**
 * An address has brackets around an IPv6 host, and a total has none.
 *
 * @param {Connection} connection
 */
const hostOf = ({ address }) => address?.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");

/**
 * @template T
 * @param {T[]} items
 * @param {keyof T} field
 */
const sum = (items, field) => items.reduce((total, item) => total + Number(item[field] ?? 0), 0);

/**
 * Includes the clients that have writes or leases, but no open connection.
 *
 * @param {Connection[]} allConnections
 * @param {Total[]} allTotals
 */
export function groupsOf(allConnections, allTotals) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  /**
   * @param {string} host
   * @param {string} user
   */
  function groupOf(host, user) {
    const key = `${host} ${user}`;
    const group = groups.get(key) ?? { key, host, user, connections: [], totals: [] };
    groups.set(key, group);
    return group;
  }
  for (const connection of allConnections) {
    groupOf(hostOf(connection) || UNIX_SOCKET, connection.user || connection.common_name || "").connections.push(connection);
  }
  for (const total of allTotals) groupOf(total.host || UNIX_SOCKET, total.user ?? "").totals.push(total);
  return Array.from(groups.values(), ({ connections, totals, ...group }) => ({
    ...group,
    connections,
    rate: connections.some(({ rate }) => rate !== undefined) ? sum(connections, "rate") : undefined,
    requests: sum(connections, "requests"),
    received_bytes: sum(connections, "received_bytes"),
    sent_bytes: sum(connections, "sent_bytes"),
    watches: sum(connections, "watches"),
    writes: sum(totals, "writes"),
    recent_writes: sum(totals, "recent_writes"),
    leases: sum(totals, "leases"),
  }));
}
