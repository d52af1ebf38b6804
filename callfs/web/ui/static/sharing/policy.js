// Reads the sharing policy of a folder.

import { get, urlOf } from "../common/api.js";

/**
 * Return the policy in effect, or undefined while a cluster is being upgraded.
 * @param {string} folder
 * @param {AbortSignal} [signal]
 * @returns {Promise<"explicit" | "modes" | undefined>}
 */
export async function sharingIn(folder, signal) {
  const policy = await get(urlOf(folder, {}, "policy"), signal);
  return policy.effective.sharing?.value;
}
