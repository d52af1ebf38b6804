// Asks for a new proof of identity when the server demands one, as it does before a session creates a key.

import { call, get } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { Store } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { Field } from "../common/widgets.js";
import { session, staysSignedIn } from "./session.js";
import { codeField, goToProvider } from "./sign-in.js";

const TITLE = "Confirm that it is you";

/** The number of proofs that the server has accepted. Each may have used up a recovery code. */
export const confirmations = new Store(0);

/** @param {string} [password] */
async function askForPassword(password) {
  const login = await get(`users/${session.value.me.user}/login`);
  const fields = html`
    ${!password && html`<${Field} label="Your password" name="password" type="password" autocomplete="current-password" required />`}
    ${login.has_second_factor && codeField()}
  `;
  /** @param {{password?: string, code?: string}} proof */
  async function submit(proof) {
    await call("POST", "me/confirmation", { password, ...proof });
    confirmations.set(confirmations.value + 1);
  }
  return showForm(TITLE, fields, { label: "Confirm", submit });
}

function offerProvider() {
  const text = html`<p>Sign in at your provider again. Then repeat this step within five minutes.</p>`;
  return showForm(TITLE, text, { label: "Sign in again", submit: () => goToProvider(staysSignedIn(), true) });
}

/**
 * Send a request. If the server demands a proof of identity, ask for it and send the request again.
 * @template T
 * @param {() => Promise<T>} send
 * @param {string} [password] the user's password, if they have just entered it
 * @returns {Promise<T>}
 */
export async function withConfirmation(send, password) {
  try {
    return await send();
  } catch (error) {
    const needs = /** @type {{details?: {needs?: string}}} */ (error).details?.needs;
    if (needs === "provider") await offerProvider();
    else if (needs !== "password") throw error;
    else if (await askForPassword(password)) return send();
    throw new Error("Nothing was changed, because you have not confirmed that it is you.");
  }
}
