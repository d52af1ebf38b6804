// Asks before a name is reused. Shows what the name of a user or group leaves to a later namesake, or inherits from an earlier one.

import { request, urlOf } from "../common/api.js";
import { confirm } from "../common/dialogs.js";
import { notifyError } from "../common/toasts.js";

/**
 * Add a user or group with `send`. If its name was used before, ask whether it returns, and send it again.
 * @template T
 * @param {"user" | "group"} kind
 * @param {string} name
 * @param {(reuseName: boolean) => Promise<T>} send
 * @returns {Promise<T>}
 */
export async function addName(kind, name, send) {
  try {
    return await send(false);
  } catch (error) {
    const { details } = /** @type {{details?: {name_was_used?: boolean, inherits?: string}}} */ (error);
    if (!details?.name_was_used) throw error;
    const inherited = details.inherits || "everything that is left under this name";
    const text = `The new ${kind} would get ${inherited}. Continue only if this is the same ${kind === "user" ? "person" : "group"}.`;
    if (await confirm(`The name ${name} was used before`, text, "Reuse the name", () => {})) return send(true);
    throw new Error(`The name ${name} was used before. Choose another name.`);
  }
}

/**
 * Send a request that adds or removes a name. The server's warning stays visible until it is dismissed.
 * @param {string} method
 * @param {string} route
 * @param {object} [json]
 */
export async function changeName(method, route, json) {
  const { headers } = await request(method, urlOf("", {}, route), { json });
  const warning = headers.get("X-CallFS-Warning");
  if (warning) notifyError(new Error(`Warning: ${decodeURIComponent(warning)}`));
}
