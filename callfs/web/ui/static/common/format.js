// Formats sizes, times and counts.

const UNITS = ["bytes", "KB", "MB", "GB", "TB", "PB"];
// Created once, because scrolling a list formats many values.
const INTEGER = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const TENTHS = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const DAY = new Intl.DateTimeFormat(undefined, { dateStyle: "medium" });
const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const MINUTE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const SECOND = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** Format a size: "3.2 MB". */
export function sizeText(bytes) {
  const power = bytes < 1000 ? 0 : Math.min(Math.floor(Math.log10(bytes) / 3), UNITS.length - 1);
  const value = bytes / 1000 ** power;
  return `${(power && value < 100 ? TENTHS : INTEGER).format(value)} ${bytes === 1 ? "byte" : UNITS[power]}`;
}

/** Format a timestamp, with the time of day if `precise`. */
export const dateText = (text, precise = false) => (precise ? MINUTE : DAY).format(new Date(text));

/** Format a timestamp to the second. */
export const exactDateText = (text) => SECOND.format(new Date(text));

/** Format a timestamp for a list: the time if it is today, and otherwise the date. */
export function shortDateText(text) {
  const date = new Date(text);
  return (date.toDateString() === new Date().toDateString() ? TIME : DAY).format(date);
}

/** Format a duration: "2 min". */
export function durationText(seconds) {
  if (seconds < 60) return `${Math.ceil(seconds)} s`;
  if (seconds < 3600) return `${Math.round(seconds / 60)} min`;
  if (seconds < 86_400) return `${TENTHS.format(seconds / 3600)} h`;
  return `${TENTHS.format(seconds / 86_400)} ${seconds === 86_400 ? "day" : "days"}`;
}

export const numberText = (count) => INTEGER.format(count);
export const countText = (count, word, plural = `${word}s`) => `${numberText(count)} ${count === 1 ? word : plural}`;

/** Capitalize a message from the server. */
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
