// The current user's permissions, which determine the pages and buttons that the dashboard shows.
//
// These checks only hide what would fail. The coordinator enforces the permissions on every request.
//
// Permissions apply to the names of clients, under which jobs commit, and of participants, which apply the outcomes.

/**
 * @typedef {object} User The response of `/v1/whoami`. Each list has names, or prefixes that end in `*`.
 * @property {?string} name The token's name, or null if authentication is disabled.
 * @property {string[]} read The clients that the user may read.
 * @property {string[]} write The clients for which the user may run transactions.
 * @property {string[]} operate The clients and participants on which the user may take operator actions.
 * @property {boolean} metrics Whether the user may read the metrics and the overview.
 * @property {boolean} admin Whether the user may read the coordinator's configuration.
 */

/**
 * The user has no permissions until the first response of `/v1/whoami` arrives.
 * @type {User}
 */
let user = { name: null, read: [], write: [], operate: [], metrics: false, admin: false };

/**
 * Returns the current user.
 * @returns {User}
 */
export function currentUser() {
  return user;
}

/**
 * Stores a response of `/v1/whoami`.
 * @param {User} newUser
 */
export function setCurrentUser(newUser) {
  user = newUser;
}

/**
 * Returns whether the user may take operator actions on a client or a participant.
 * @param {string} name
 * @returns {boolean}
 */
export function canOperate(name) {
  return user.operate.some((pattern) => matchesPattern(pattern, name));
}

/**
 * Returns whether the user may read at least one client. The write and operate permissions include reading.
 * @returns {boolean}
 */
export function canReadAnyClient() {
  return user.read.length > 0 || user.write.length > 0 || user.operate.length > 0;
}

/**
 * Returns whether a name equals the pattern, or starts with it if the pattern ends in `*`.
 * @param {string} pattern
 * @param {string} name
 * @returns {boolean}
 */
function matchesPattern(pattern, name) {
  return pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : pattern === name;
}
