// Shows what the name of a user or group leaves to a later namesake, or inherits from an earlier one.

import { request, urlOf } from "../common/api.js";
import { notifyError } from "../common/toasts.js";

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
