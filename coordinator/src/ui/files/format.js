// Answers as people read them, in the words and units of `ratify`.

const STEERING =
  /[\p{Cc}\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu;
const WRITTEN = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** A text of others: what is invisible or turns the direction of writing is written out, as `\u{202e}`. */
export function plain(text) {
  return String(text).replace(STEERING, (c) => WRITTEN[c] ?? `\\u{${c.codePointAt(0).toString(16)}}`);
}

/** A duration in its two greatest units. */
export function age(ms) {
  const seconds = Math.floor(ms / 1000);
  const parts = [
    [Math.floor(seconds / 86_400), "d"],
    [Math.floor(seconds / 3600) % 24, "h"],
    [Math.floor(seconds / 60) % 60, "m"],
    [seconds % 60, "s"],
  ];
  const first = parts.findIndex(([count]) => count > 0);
  if (first < 0) return "0s";
  const told = parts.slice(first, first + 2).filter(([count]) => count > 0);
  return told.map(([count, unit]) => count + unit).join(" ");
}

/** An instant of the coordinator's clock, to the second, in UTC as in its log. */
export function instant(time) {
  return time.replace("T", " ").replace(/(\.\d+)?Z$/, "Z");
}

/** The time of day alone, for what is of today. */
export const clock = (time) => instant(time).split(" ")[1];

const DIGITS = new Intl.NumberFormat("en");

export function number(count) {
  return DIGITS.format(count);
}

/** `1 client`, `2 clients`. */
export function many(count, one, more = `${one}s`) {
  return `${number(count)} ${count === 1 ? one : more}`;
}
