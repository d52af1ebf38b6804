// Sets up and turns off the second factor, and shows its recovery codes.

import { call } from "../common/api.js";
import { confirm, showDialog, showForm } from "../common/dialogs.js";
import { countText } from "../common/format.js";
import { html } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { Action, Copyable, Field, Form } from "../common/widgets.js";
import { withConfirmation } from "./confirmation.js";
import { QrCode } from "./qr-code.js";
import { RevocationFields, revokeChosen } from "./revocation.js";
import { showOnce } from "./secrets.js";
import { replacingSession } from "./session.js";

const ROUTE = "me/second-factor";

const passwordField = () => html`<${Field} label="Current password" name="current_password" type="password" autocomplete="current-password" required />`;

function showRecoveryCodes(user, codes) {
  const text = codes.join("\n");
  const file = `data:text/plain;charset=utf-8,${encodeURIComponent(`CallFS recovery codes for ${user} at ${location.host}\n\n${text}\n`)}`;
  const mayDismiss = () => confirm("Close the recovery codes?", "They cannot be shown again. Without them, a lost phone locks you out.", "Close them");
  return showOnce("Save your recovery codes", (close) => html`
    <p>If you lose your phone, each of these codes signs you in once, together with your password. They cannot be shown again.</p>
    <${Copyable} label="Recovery codes" text=${text} />
    <p class="buttons">
      <a class="button" href=${file} download="callfs-recovery-codes.txt">Download</a>
      <button class="main" onClick=${() => close()}>Done</button>
    </p>
  `, { mayDismiss, onCancel: (event) => event.preventDefault() });
}

async function setUp(user, onChanged) {
  const { secret, uri, qr_code: rows } = await call("POST", `${ROUTE}/secret`);
  const fields = html`
    <div class="enrollment">
      <div>
        <p>1. Scan this code with an authenticator app, or <a href=${uri}>open the app on this device</a>.</p>
        <${QrCode} rows=${rows} label="QR code for the authenticator app" />
        <p class="hint">You can also type this secret into the app:</p>
        <p><code id="totp-secret">${secret.match(/.{4}/g).join(" ")}</code></p>
      </div>
      <div>
        <p>2. Enter the code that the app shows.</p>
        <${Field} label="Six-digit code" name="code" inputmode="numeric" autocomplete="one-time-code" required />
        ${passwordField()}
        <p class="hint">Your other sessions will end. Keys need no code.</p>
        <${RevocationFields} user=${user} />
      </div>
    </div>
  `;
  async function submit({ code, current_password, ...choices }, close) {
    let codes;
    await replacingSession(async () => {
      const enabled = await call("POST", `${ROUTE}/enable`, { code, current_password, secret });
      codes = enabled.recovery_codes;
      return enabled.session;
    });
    close();
    onChanged();
    // The codes exist only in this response, so they are shown even if the form was closed meanwhile.
    showRecoveryCodes(user, codes);
    await revokeChosen(user, choices);
  }
  await showDialog("Set up a second factor", (close) => html`
    <${Form} label="Turn on" cancel=${() => close()} submit=${(values) => submit(values, close)}>${fields}<//>
  `, { class: "wide" });
}

/** The state of the user's second factor. `login` is their sign-in methods. */
export function SecondFactor({ user, login, onChanged }) {
  async function replaceCodes() {
    const fields = html`<p>Your current recovery codes stop working.</p>${passwordField()}`;
    const submit = (values) => withConfirmation(() => call("POST", `${ROUTE}/recovery-codes`, values), values.current_password);
    const replaced = await showForm("New recovery codes", fields, { label: "Create", submit });
    if (!replaced) return;
    onChanged();
    await showRecoveryCodes(user, replaced.recovery_codes);
  }
  async function turnOff() {
    const fields = html`<p>Your password alone will sign you in.</p>${passwordField()}`;
    const submit = (values) => withConfirmation(() => call("POST", `${ROUTE}/disable`, values), values.current_password);
    if (!(await showForm("Turn off the second factor?", fields, { label: "Turn off", danger: true, submit }))) return;
    notify("The second factor is off.");
    onChanged();
  }
  const [state, buttons] = login.has_second_factor
    ? [
      html`<span class="account-badge">On</span> ${countText(login.recovery_codes_left, "recovery code")} left`,
      html`<button onClick=${replaceCodes}>New recovery codes</button><button class="danger" onClick=${turnOff}>Turn off</button>`,
    ]
    : ["Off. Protect your password with a code from an authenticator app.", html`<${Action} run=${() => setUp(user, onChanged)}>Set up<//>`];
  return html`<div class="setting"><div><h3>Second factor</h3><p>${state}</p></div><div class="buttons">${buttons}</div></div>`;
}
