// Reads the sharing policy of a folder.

import { get, urlOf } from "../common/api.js";

/**
 * Return the policy in effect.
 * @param {string} folder
 * @param {AbortSignal} [signal]
 * @returns {Promise<"explicit" | "modes">}
 */
export async function sharingIn(folder, signal) {
  const policy = await get(urlOf(folder, {}, "policy"), signal);
  return policy.effective.sharing.value;
}
