// Converts sizes, durations and other settings to the text of a form field, and back without rounding.

import { limitText } from "../account/quota.js";
import { durationText, numberText } from "../common/format.js";
import { html } from "../common/preact.js";
import { Field } from "../common/widgets.js";

/** The other names of units, among them those that the pages print. */
const UNIT_WORDS = { byte: "b", day: "d", hour: "h", minute: "min", second: "s" };

/** Return a kind of value that has units. `units` maps each name to its factor, largest first. */
function quantity(units, example, show) {
  const entries = Object.entries(units);
  return {
    show,
    format(value) {
      const [unit, factor] = entries.find(([, each]) => value % each === 0);
      return value ? `${value / factor} ${unit}`.trim() : "0";
    },
    parse(text, label) {
      // A comma only separates thousands, so that "1,5 GB" is refused.
      const [, digits, word = ""] = /^((?:\d+|[1-9]\d{0,2}(?:,\d{3})+)(?:\.\d+)?)\s*([a-z]*)$/.exec(text.toLowerCase()) ?? [];
      const [number, unit] = [digits?.replaceAll(",", ""), UNIT_WORDS[word.replace(/s$/, "")] ?? word];
      const factor = entries.find(([name]) => name.toLowerCase() === unit)?.[1];
      const value = text === "0" ? 0 : Math.round(number * factor);
      // "10.000" of the smallest unit has a thousands separator, not a fraction.
      if (!Number.isSafeInteger(value) || (factor === 1 && number?.includes("."))) throw new Error(`${label}: enter a value such as ${example}.`);
      return value;
    },
  };
}

export const SIZE = quantity(
  { PiB: 2 ** 50, PB: 1e15, TiB: 2 ** 40, TB: 1e12, GiB: 2 ** 30, GB: 1e9, MiB: 2 ** 20, MB: 1e6, KB: 1e3, KiB: 2 ** 10, B: 1 },
  "500 MB or 10 GiB",
  limitText,
);
export const DURATION = quantity({ d: 86_400, h: 3600, min: 60, s: 1 }, "30 days or 12 h", durationText);
export const COUNT = quantity({ "": 1 }, "1 or 1000", numberText);
export const TEXT = { show: String, format: String, parse: (text) => text };
export const FLAG = {
  show: (value) => (value ? "Yes" : "No"),
  format: String,
  parse: (text) => text === "true",
  options: [["", "Inherit"], ["true", "Yes"], ["false", "No"]],
};

export const QUOTA_SETTINGS = [
  { name: "bytes", label: "Maximum size", kind: SIZE, hint: "For example 50 GB" },
  { name: "files", label: "Maximum number of files", kind: COUNT },
];

/** Return a setting's value as the pages print it. */
export function valueText({ setting: { kind, none }, value }) {
  if (none && (!value || value === "none")) return none;
  return value === null ? "Not set" : kind.show(value);
}

const textOf = ({ name, kind }, values) => ((values[name] ?? null) === null ? "" : kind.format(values[name]));

/** Fields for `settings`, a list of `{name, label, kind, hint}`. A field is empty if `values` does not set it. */
export const Settings = ({ settings, values, placeholder }) =>
  settings.map((each) => html`
    <${Field} name=${each.name} label=${each.label} hint=${each.hint} options=${each.kind.options}
      initial=${textOf(each, values)} placeholder=${each.kind.options ? undefined : placeholder} />
  `);

/** Parse a field. It may have the words that stand for an empty field, or for a setting that is turned off. */
function valueOf({ kind, label, none }, text, placeholder) {
  const is = (words) => text.toLowerCase() === words?.toLowerCase();
  if (!text || is(placeholder)) return null;
  if (is(none)) return kind === TEXT ? "none" : 0;
  return kind.parse(text, label);
}

/** Return the settings that a form has changed. A cleared field is null. Throw if a field is invalid. */
export function changedSettings(settings, values, form, placeholder = "No limit") {
  const changes = {};
  for (const each of settings) {
    const text = form[each.name].trim();
    if (text !== textOf(each, values)) changes[each.name] = valueOf(each, text, placeholder);
  }
  return changes;
}
