// The offer to revoke keys and links together with sessions, because they outlive the session that created them.

import { call } from "../common/api.js";
import { Store } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { notifyError } from "../common/toasts.js";
import { Check } from "../common/widgets.js";
import { isSession, session } from "./session.js";

/** Changes whenever this tab has revoked keys or links this way. */
export const revoked = new Store(0);

/** @param {{user: string}} properties */
export function RevocationFields({ user }) {
  const sparesKey = user === session.value.me.user && !isSession();
  return html`
    <p class="hint">Keys and links keep working, and an API key also opens this web UI. Revoke them if somebody else may have used the account.</p>
    <${Check} name="revokes_keys" label=${sparesKey ? "Also revoke all stored keys, except the one in use here" : "Also revoke all stored keys"} />
    <${Check} name="revokes_links" label="Also end all links" />
  `;
}

/**
 * Revoke what was chosen in `RevocationFields`. A failure is reported here, because the main change has succeeded.
 * @param {string} user
 * @param {Record<string, unknown>} values
 */
export async function revokeChosen(user, values) {
  // Keys go first, because they could create further links.
  for (const kind of ["keys", "links"]) {
    if (!values[`revokes_${kind}`]) continue;
    await call("DELETE", `users/${user}/${kind}`).catch((error) => {
      notifyError(new Error(`The ${kind} of ${user} may still work. Revoke them from their list.`), [error.message]);
    });
    revoked.set(revoked.value + 1);
  }
}
