// The display names of users. Anybody can choose any display name, so only the user name identifies a person.

import { get } from "./api.js";
import { Store } from "./hooks.js";
import { html } from "./preact.js";
import { Field } from "./widgets.js";

const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]/u;

/** A Map from user name to display name, for the users whom the server shows to this one. */
export const displayNames = new Store(new Map());

/**
 * Load the names. A failure leaves the user names in view.
 * @param {AbortSignal} [signal]
 */
export async function loadDisplayNames(signal) {
  const found = await get("display-names", signal).catch(() => null);
  if (found) displayNames.set(new Map(Object.entries(found.display_names)));
}

/** @param {Record<string, string>} names newer names by user. An empty one stands for none. */
export const noteDisplayNames = (names) => displayNames.set(new Map([...displayNames.value, ...Object.entries(names)]));

/**
 * Return the display name alone. It can equal another user's name, so show other people with `personText`.
 * @param {string} user
 */
export const shortName = (user) => displayNames.value.get(user) || user;

/**
 * Return both names of a person, such as "Zoë (zoe)".
 * @param {string} user
 */
export function personText(user) {
  // Only the real user name is in parentheses.
  const name = shortName(user).replace(/\p{Ps}/gu, "[").replace(/\p{Pe}/gu, "]");
  if (name === user) return user;
  // The isolate keeps a name from reordering the text around it.
  return RIGHT_TO_LEFT.test(name) ? `\u2068${name}\u2069 (${user})` : `${name} (${user})`;
}

/** @param {{initial?: string}} properties */
export const DisplayNameField = ({ initial }) => html`
  <${Field} name="display_name" label="Display name" initial=${initial} dir="auto" autocapitalize="words" autocomplete="off"
    hint="Optional. Shown to others, such as Zoë Müller." />
`;
