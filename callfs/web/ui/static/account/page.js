// My account: who is signed in, their usage, and how they sign in.

import { get, urlOf } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { countText, numberText, sizeText } from "../common/format.js";
import { useEvent, useLoad, useTitle } from "../common/hooks.js";
import { html, useState } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { Field, Loaded, Meter } from "../common/widgets.js";
import { LEVELS } from "../sharing/access.js";
import { confirmations, withConfirmation } from "./confirmation.js";
import { DisplayName } from "./display-name.js";
import { Keys } from "./keys.js";
import { usageText } from "./quota.js";
import { RevocationFields, revokeChosen } from "./revocation.js";
import { SecondFactor } from "./second-factor.js";
import { changePassword, isLimited, signOut } from "./session.js";
import { Sessions } from "./sessions.js";

function Usage({ usage: { bytes, files, quota, history, accuracy } }) {
  const meter = (label, used, limit) => limit !== null && html`<${Meter} label=${label} used=${used} limit=${limit} />`;
  return html`
    <dl class="facts narrow">
      <dt>Space</dt><dd>${usageText(bytes, quota.bytes)}${quota.bytes === null && ", no limit"}${meter("Space", bytes, quota.bytes)}</dd>
      <dt>Files</dt><dd>${numberText(files)}${quota.files !== null && ` of ${numberText(quota.files)}`}${meter("Files", files, quota.files)}</dd>
      ${history && html`
        <dt>Trash and versions</dt>
        <dd>${history.complete ? "" : "At least "}${sizeText(history.bytes)} in ${countText(history.files, "file")}</dd>
      `}
    </dl>
    ${accuracy !== "current" && html`<p class="hint">Recent changes have not been counted yet.</p>`}
  `;
}

function Security({ me }) {
  const { user } = me;
  const [revision, setRevision] = useState(0);
  const result = useLoad(async (signal) => {
    const refusal = await get("login", signal).catch((error) => (error.status === 403 ? error : Promise.reject(error)));
    return { needsHttps: refusal !== null, ...(await get(urlOf(`/${user}/login`, {}, "users"), signal)) };
  });
  useEvent("change", result.reload, confirmations);
  function onChanged() {
    result.reload();
    setRevision((count) => count + 1);
  }
  async function submit({ current, wanted, repeated, ...choices }) {
    if (wanted !== repeated) throw new Error("The new passwords differ.");
    await withConfirmation(() => changePassword(user, wanted, current));
    await revokeChosen(user, choices);
  }
  async function change(title, hasPassword) {
    const field = (label, name, autocomplete) => html`<${Field} ...${{ label, name, autocomplete }} type="password" required />`;
    const fields = [
      hasPassword && field("Current password", "current", "current-password"),
      field("New password", "wanted", "new-password"),
      field("Repeat it", "repeated", "new-password"),
      html`<${RevocationFields} user=${user} />`,
    ];
    if (!(await showForm(title, fields, { label: "Save", submit }))) return;
    notify("Password saved. Your other sessions have ended.");
    onChanged();
  }
  function content(login) {
    const { needsHttps, has_password: hasPassword, identity } = login;
    const title = hasPassword ? "Change password" : "Set a password";
    const state = needsHttps ? "Managing your password requires HTTPS." : hasPassword ? "A password is set." : "No password is set.";
    return html`
      ${identity && html`<div class="setting"><div><h3>Single sign-on</h3><p>You can sign in through ${identity.issuer}.</p></div></div>`}
      <div class="setting">
        <div><h3>Password</h3><p>${state}</p></div>
        ${!needsHttps && html`<button onClick=${() => change(title, hasPassword)}>${title}</button>`}
      </div>
      ${hasPassword && !needsHttps && html`<${SecondFactor} user=${user} login=${login} onChanged=${onChanged} />`}
    `;
  }
  return html`<h2>Signing in</h2><${Loaded} result=${result}>${content}<//><${Sessions} me=${me} revision=${revision} />`;
}

export function AccountPage({ me }) {
  useTitle("My account");
  const usage = useLoad((signal) => get("me/usage", signal));
  return html`
    <div class="page">
      <div class="heading"><h1>My account</h1><button onClick=${signOut}>Sign out</button></div>
      <dl class="facts">
        <dt>User</dt><dd>${me.user}</dd>
        <dt>Role</dt><dd>${me.is_admin ? "Administrator" : me.is_restricted ? "Restricted user" : "User"}</dd>
        <dt>Groups</dt><dd>${me.groups.join(", ") || "None"}</dd>
      </dl>
      <${DisplayName} user=${me.user} mayChange=${!isLimited(me)} />
      <h2>Usage</h2>
      <${Loaded} result=${usage}>${(data) => html`<${Usage} usage=${data} />`}<//>
      ${isLimited(me)
        ? html`<p>You signed in with a key that is limited to “${LEVELS[me.level]}” in ${me.path}, so you cannot manage your password, sessions or keys.</p>`
        : html`<${Security} me=${me} /><${Keys} me=${me} />`}
    </div>
  `;
}
