// What the caller may do, as far as the page offers it. The coordinator judges by itself.

let caller = { name: null, read: [], write: [], operate: [], metrics: false, admin: false };

export const me = () => caller;
export const setMe = (who) => (caller = who);

const covers = (pattern, name) =>
  pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : pattern === name;

/** Whether an operator's act on this client or participant may be offered. */
export const mayOperate = (name) => caller.operate.some((pattern) => covers(pattern, name));

/** Whether any list of clients has something to show. */
export const mayRead = () => [caller.read, caller.write, caller.operate].some((patterns) => patterns.length > 0);
