// The password, invitation, second factor, sessions and keys of any user.

import { withConfirmation } from "../account/confirmation.js";
import { Keys } from "../account/keys.js";
import { RevocationFields, revokeChosen } from "../account/revocation.js";
import { Sessions } from "../account/sessions.js";
import { call, get } from "../common/api.js";
import { confirm, showForm } from "../common/dialogs.js";
import { countText, dateText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html, useState } from "../common/preact.js";
import { Action, Field, Loaded } from "../common/widgets.js";
import { showSecret } from "./widgets.js";

export const invite = (user) => withConfirmation(() => call("POST", `users/${user}/invitation`, {}));

export function showInvitation(title, { user, url, expires_at: expiresAt }) {
  const note = `Send this link to ${user}, who chooses a password there. It works once, until ${dateText(expiresAt, true)}.`;
  return showSecret(title, "Invitation link", url, note);
}

const Setting = ({ title, state, children }) => html`
  <div class="setting"><div><h3>${title}</h3><p role="status">${state}</p></div><div class="buttons">${children}</div></div>
`;

function SignInMethods({ user, login, onChanged }) {
  const { has_password: hasPassword, has_second_factor: hasFactor, invited_until: invitedUntil, identity } = login;
  async function setPassword() {
    const fields = html`
      <${Field} name="password" label="New password" type="password" autocomplete="new-password" hint="This ends their sessions." required />
      <${RevocationFields} user=${user} />
    `;
    async function submit({ password, ...choices }) {
      await withConfirmation(() => call("PUT", `users/${user}/password`, { password }));
      await revokeChosen(user, choices);
    }
    if (await showForm(`Set the password of ${user}`, fields, { label: "Save", submit })) onChanged();
  }
  async function remove(part, title, text, label) {
    if (await confirm(title, text, label, () => call("DELETE", `users/${user}/${part}`))) onChanged();
  }
  const removePassword = () => remove("password", `Remove the password of ${user}?`, "Their sessions end. Their keys keep working.", "Remove");
  const revoke = () => remove("invitation", `Revoke the invitation of ${user}?`, "The link stops working.", "Revoke");
  const reset = () =>
    remove("second-factor", `Reset the second factor of ${user}?`, "Their sessions end, and their password alone signs them in. Make sure that it is really they who asked.", "Reset");
  async function newInvitation() {
    const invitation = await invite(user);
    onChanged();
    await showInvitation(`Invitation for ${user}`, invitation);
  }
  return html`
    <${Setting} title="Password" state=${html`${hasPassword ? "A password is set." : "No password is set."}${identity && " They can sign in with the identity provider."}`}>
      <button onClick=${setPassword}>Set password</button>
      ${hasPassword && html`<button class="danger" onClick=${removePassword}>Remove password</button>`}
    <//>
    <${Setting} title="Invitation" state=${invitedUntil ? `The link works until ${dateText(invitedUntil, true)}.` : "A link at which they choose a new password."}>
      <${Action} run=${newInvitation}>${invitedUntil ? "Replace link" : "Create link"}<//>
      ${invitedUntil && html`<button class="danger" onClick=${revoke}>Revoke link</button>`}
    <//>
    <${Setting} title="Second factor" state=${hasFactor ? `On, with ${countText(login.recovery_codes_left, "recovery code")} left.` : "Off. They can set one up on their account page."}>
      ${hasFactor && html`<button class="danger" onClick=${reset}>Reset second factor</button>`}
    <//>
  `;
}

export function Credentials({ account: { user, configured_keys: configured, is_disabled: isDisabled }, me }) {
  const result = useLoad((signal) => get(`users/${user}/login`, signal));
  const [revision, setRevision] = useState(0);
  function onChanged() {
    result.reload();
    setRevision((count) => count + 1);
  }
  // These changes end the session, which only the account page replaces.
  const methods = user === me.user
    ? html`<p><a href="#account">Change your password or second factor</a></p>`
    : html`<${Loaded} result=${result}>${(login) => html`<${SignInMethods} user=${user} login=${login} onChanged=${onChanged} />`}<//>`;
  return html`
    ${methods}
    <${Sessions} me=${me} user=${user} heading="h3" revision=${revision} />
    <${Keys} me=${me} user=${user} heading="h3" isDisabled=${isDisabled} />
    ${configured > 0 && html`<p class="hint">The configuration has ${countText(configured, "more key")}, which can be changed only there.</p>`}
  `;
}
