// The sign-in page: with a password, an OpenID Connect provider, an API key or an invitation.

import { call, get, request, urlOf } from "../common/api.js";
import { useLoad, useTitle } from "../common/hooks.js";
import { LOGO_URL } from "../common/icons.js";
import { DisplayNameField } from "../common/people.js";
import { html, useLayoutEffect, useState } from "../common/preact.js";
import { navigate, route } from "../common/router.js";
import { Action, Check, Field, Form, Problem } from "../common/widgets.js";
import { session, signIn, signOut } from "./session.js";

const FLOW_KEY = "callfs-sign-in";

/** Post to a route that signs in. The session creates keys only after a confirmation, so a thief cannot. */
async function startSession(route, json) {
  const response = await request("POST", urlOf("", {}, route), { json, headers: { "X-CallFS-Require-Confirmation": "true" } });
  return response.json();
}

/** Leave for the provider. With `asksAgain`, it is told not to rely on its own session. */
export async function goToProvider(stay, asksAgain = false) {
  const { url, flow } = await call("POST", "oidc/start");
  // Some browsers lose sessionStorage when the tab visits another site.
  localStorage.setItem(FLOW_KEY, JSON.stringify({ flow, stay, hash: location.hash }));
  location.assign(asksAgain ? `${url}&prompt=login` : url);
}

/** Finish a sign-in if the provider has sent the browser back to this page. Throw if it has failed. */
export async function returnFromProvider() {
  const query = new URLSearchParams(location.search);
  if (!query.has("state") && !query.has("error")) return;
  const { flow, stay, hash = "" } = JSON.parse(localStorage.getItem(FLOW_KEY)) ?? {};
  localStorage.removeItem(FLOW_KEY);
  navigate(location.pathname + hash, { replace: true });
  if (!flow) throw new Error("This sign-in was not started here. Try again.");
  if (!query.has("code")) throw new Error(`The provider refused the sign-in: ${query.get("error")}`);
  const { key } = await startSession("oidc/finish", { flow, state: query.get("state"), code: query.get("code"), stay_signed_in: stay });
  await signIn(key, stay);
}

/** Return the sign-in methods that the server offers on this connection. */
async function loadMethods() {
  const [refusal, { name }] = await Promise.all([get("login").catch((error) => error), get("oidc").catch(() => ({}))]);
  return { hasPassword: refusal === null, needsHttps: refusal?.status === 403, provider: name };
}

/** Return whether a key was refused without advice. That for a published example names the setting to change. */
const isWrongKey = (error) => error.status === 401 && !error.message.includes("published example");

/** Extend the error of a refused sign-in if the name looks like a display name. */
function withNameHint(error, user) {
  if (error.status !== 401 || !/[A-Z]|\P{ASCII}/u.test(user)) return error;
  return new Error(`${error.message}. Enter your user name, not your display name. It is case-sensitive.`);
}

const Card = ({ title, children }) => html`
  <main id="sign-in">
    <p class="brand"><img src=${LOGO_URL} alt="" width="40" height="40" /> CallFS</p>
    <div class="card"><h1>${title}</h1>${children}</div>
  </main>
`;

export const codeField = () => html`
  <${Field} id="code" name="code" label="Code" hint="From your authenticator app, or one of your recovery codes" autocomplete="one-time-code" required />
`;
const stayField = (attributes) => html`<${Check} id="stay" name="stay" label="Stay signed in on this device" ...${attributes} />`;

/** Focus the first control of the page whenever `inputs` change. */
const useFocus = (inputs) => useLayoutEffect(() => document.querySelector("#sign-in :is(button.main, input:not([type=checkbox], [readonly]))")?.focus(), inputs);

export function SignIn({ problem }) {
  useTitle("Sign in");
  const { data: methods } = useLoad(loadMethods);
  const [chosen, setChosen] = useState();
  // The user and password that the server has accepted, while it waits for a code.
  const [accepted, setAccepted] = useState(null);
  const [stay, setStay] = useState(false);
  useFocus([methods, chosen, accepted]);
  if (!methods) return null;

  async function byPassword({ user, password, code }) {
    const credentials = accepted ?? { user: user.trim(), password };
    try {
      await signIn((await startSession("login", { ...credentials, code, stay_signed_in: stay })).key, stay);
    } catch (error) {
      if (!error.details?.needs_code) throw accepted ? error : withNameHint(error, credentials.user);
      setAccepted(credentials);
    }
  }
  const byKey = ({ key }) =>
    signIn(key.trim(), stay).catch((error) => Promise.reject(isWrongKey(error) ? new Error("Invalid API key.") : error));

  if (accepted) {
    return html`
      <${Card} title="Enter your code">
        <${Form} key="code" label="Sign in" submit=${byPassword}>${codeField()}<//>
        <p class="other-methods"><button onClick=${() => setAccepted(null)}>Back</button></p>
      <//>
    `;
  }
  const { provider, hasPassword, needsHttps } = methods;
  const offered = [provider && "provider", hasPassword && "password", "key"].filter(Boolean);
  const method = chosen ?? offered[0];
  const stayChoice = stayField({ initial: stay, onChange: ({ target }) => setStay(target.checked) });
  const forms = {
    provider: html`${stayChoice}<${Action} class="main" run=${() => goToProvider(stay)}>Sign in with ${provider}<//>`,
    password: html`
      <${Form} key="password" label="Sign in" submit=${byPassword}>
        <${Field} id="user" name="user" label="User name" autocomplete="username" required />
        <${Field} id="password" name="password" label="Password" type="password" autocomplete="current-password" required />
        ${stayChoice}
      <//>
    `,
    key: html`
      <${Form} key="key" label="Sign in" submit=${byKey}>
        <${Field} id="key" name="key" label="API key" type="password" autocomplete="off" required />
        ${stayChoice}
      <//>
    `,
  };
  const labels = { provider: `Use ${provider}`, password: "Use a password", key: "Use an API key" };
  const choice = (other) => html`<button key=${other} id="use-${other}" onClick=${() => setChosen(other)}>${labels[other]}</button>`;
  return html`
    <${Card} title="Sign in">
      <${Problem} error=${problem} />
      ${forms[method]}
      ${needsHttps && html`<p class="hint">Signing in with a password requires HTTPS.</p>`}
      ${offered.length > 1 && html`<p class="other-methods">${offered.filter((each) => each !== method).map(choice)}</p>`}
    <//>
  `;
}

/** All tabs share one sign-in, so an invited person first ends that of another user. */
function OtherUser({ user, invited, leave }) {
  async function signOutAndStay() {
    const { href } = location;
    await signOut();
    navigate(href, { replace: true });
  }
  return html`
    <${Card} title="Somebody else is signed in">
      <p>This invitation is for ${invited}, but ${user} is signed in here. To accept it, sign ${user} out of this browser, or open the link in another one.</p>
      <${Action} class="main" run=${signOutAndStay}>Sign out and continue<//>
      <p class="other-methods"><button onClick=${leave}>Stay signed in</button></p>
    <//>
  `;
}

/** The page of an invitation's link, at which a person chooses their password. */
export function Invitation() {
  useTitle("Choose your password");
  const { token = "" } = route.use().query;
  const { data: invited, error } = useLoad((signal) => call("POST", "login/invitation", { token }, signal), [token]);
  const state = session.use();
  useFocus([invited, state]);
  // This also removes the token from the tab's history.
  const leave = () => navigate(location.pathname, { replace: true });
  async function accept({ password, repeated, code, stay, display_name }) {
    if (password !== repeated) throw new Error("The passwords differ.");
    const { key } = await startSession("login/invitation/accept", { token, password, code, display_name, stay_signed_in: stay });
    // The invitation is used up, and the password works even if this step fails.
    await signIn(key, stay).finally(leave);
  }
  if (error) {
    return html`<${Card} title="Invitation"><${Problem} error=${error} /><button onClick=${leave}>Continue to CallFS</button><//>`;
  }
  if (!invited || !state) return null;
  if (state.me && state.me.user !== invited.user) return html`<${OtherUser} user=${state.me.user} invited=${invited.user} leave=${leave} />`;
  return html`
    <${Card} title="Choose your password">
      ${!state.hasExpired && html`<${Problem} error=${state.problem} />`}
      <${Form} label="Save and sign in" submit=${accept}>
        <${Field} label="Your user name" initial=${invited.user} autocomplete="username" readonly />
        <${Field} name="password" label="New password" type="password" autocomplete="new-password" hint="At least 8 characters" required />
        <${Field} name="repeated" label="Repeat it" type="password" autocomplete="new-password" required />
        ${invited.needs_code && codeField()}
        ${invited.display_name !== undefined && html`<${DisplayNameField} initial=${invited.display_name} />`}
        ${stayField()}
      <//>
    <//>
  `;
}
