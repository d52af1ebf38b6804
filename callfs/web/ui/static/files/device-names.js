// Names the credentials that the history has recorded.

import { personText } from "../common/people.js";

/** @typedef {{user: string, kind: string, key_id?: string, label?: string, ended?: boolean}} Device */

/** @type {Record<string, string>} */
const KINDS = { session: "a browser", config: "a key in the configuration", link: "a link", job: "a job of the server" };

/**
 * Return a user with the device that they used, such as "alice, from laptop". The user comes first, because a label can be any text.
 * @param {string} user
 * @param {Device} [device] absent if it was not recorded
 */
export function authorText(user, device) {
  const name = device && (device.label || KINDS[device.kind] || (device.key_id && `the key ${device.key_id}`));
  return name ? `${personText(user)}, from ${name}` : personText(user);
}
