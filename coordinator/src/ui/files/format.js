// Formats text, durations, times and counts for display, in the same style as the `ratify` command line tool.

/** Control characters, invisible characters, and characters that change the direction of writing. */
const INVISIBLE_CHARS =
  /[\p{Cc}\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu;
const SHORT_ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const NUMBER_FORMAT = new Intl.NumberFormat("en");

/**
 * Replaces each invisible character with an escape such as `\u{202e}`, so that untrusted text cannot hide or reorder
 * the text around it.
 * @param {string} text
 * @returns {string}
 */
export function escapeInvisible(text) {
  const escapeChar = (char) => SHORT_ESCAPES[char] ?? `\\u{${char.codePointAt(0).toString(16)}}`;
  return String(text).replace(INVISIBLE_CHARS, escapeChar);
}

/**
 * Formats a duration in its largest unit and the next smaller one, such as `2h 5m`. A zero count is omitted.
 * @param {number} ms
 * @returns {string}
 */
export function formatDuration(ms) {
  const seconds = Math.floor(ms / 1000);
  const parts = [
    { count: Math.floor(seconds / 86_400), unit: "d" },
    { count: Math.floor(seconds / 3600) % 24, unit: "h" },
    { count: Math.floor(seconds / 60) % 60, unit: "m" },
    { count: seconds % 60, unit: "s" },
  ];
  const largest = parts.findIndex(({ count }) => count > 0);
  if (largest < 0) return "0s";
  const shown = parts.slice(largest, largest + 2).filter(({ count }) => count > 0);
  return shown.map(({ count, unit }) => `${count}${unit}`).join(" ");
}

/**
 * Formats a timestamp to the second, such as `2025-01-31 12:00:05Z`. It stays in UTC, like the coordinator's log.
 * @param {string} time An RFC 3339 timestamp from the coordinator.
 * @returns {string}
 */
export function formatTimestamp(time) {
  return time.replace("T", " ").replace(/(\.\d+)?Z$/, "Z");
}

/**
 * Formats a recent timestamp without its date, such as `12:00:05Z`.
 * @param {string} time An RFC 3339 timestamp from the coordinator.
 * @returns {string}
 */
export function formatTimeOfDay(time) {
  return formatTimestamp(time).split(" ")[1];
}

/**
 * Formats a count with thousands separators.
 * @param {number} count
 * @returns {string}
 */
export function formatNumber(count) {
  return NUMBER_FORMAT.format(count);
}

/**
 * Formats a count with its noun, such as `1 client` or `2 clients`.
 * @param {number} count
 * @param {string} singular
 * @param {string} [plural]
 * @returns {string}
 */
export function pluralize(count, singular, plural = `${singular}s`) {
  return `${formatNumber(count)} ${count === 1 ? singular : plural}`;
}
