// The sign-in page: with a password, an OpenID Connect provider or an API key.

import { call, get } from "../common/api.js";
import { useLoad, useTitle } from "../common/hooks.js";
import { html, useLayoutEffect, useRef } from "../common/preact.js";
import { navigate } from "../common/router.js";
import { Action, Check, Field, Form, Problem } from "../common/widgets.js";
import { sessionKeyFor, signIn } from "./session.js";

const FLOW_KEY = "callfs-sign-in";

async function goToProvider(stay) {
  const { url, flow } = await call("POST", "oidc/start");
  // Some browsers lose sessionStorage when the tab visits another site.
  localStorage.setItem(FLOW_KEY, JSON.stringify({ flow, stay, hash: location.hash }));
  location.assign(url);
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
  const { key } = await call("POST", "oidc/finish", { flow, state: query.get("state"), code: query.get("code") });
  await signIn(key, stay);
}

/** Return the sign-in methods that the server offers on this connection. */
async function loadMethods() {
  const [refusal, { name }] = await Promise.all([get("login").catch((error) => error), get("oidc").catch(() => ({}))]);
  return { hasPassword: refusal === null, needsHttps: refusal?.status === 403, provider: name };
}

export function SignIn({ problem }) {
  useTitle("Sign in");
  const { data: methods } = useLoad(loadMethods);
  const page = useRef();
  useLayoutEffect(() => page.current?.querySelector("button, input").focus(), [methods]);
  if (!methods) return null;

  const stay = () => page.current.querySelector("#stay").checked;
  const byPassword = async ({ user, password }) => signIn(await sessionKeyFor(user.trim(), password), stay());
  const byKey = ({ key }) =>
    signIn(key.trim(), stay()).catch((error) => Promise.reject(error.status === 401 ? new Error("Invalid API key.") : error));
  return html`
    <main id="sign-in" ref=${page}>
      <h1><img src="page/icon.svg" alt="" width="40" height="40" /> CallFS</h1>
      <${Problem} error=${problem} />
      ${methods.provider && html`<${Action} class="main" run=${() => goToProvider(stay())}>Sign in with ${methods.provider}<//>`}
      ${methods.hasPassword && html`
        <${Form} label="Sign in" submit=${byPassword}>
          <${Field} id="user" name="user" label="User name" autocomplete="username" required />
          <${Field} id="password" name="password" label="Password" type="password" autocomplete="current-password" required />
        <//>
      `}
      ${methods.needsHttps && html`<p class="hint">Signing in with a password requires HTTPS.</p>`}
      <${Form} label="Sign in with a key" submit=${byKey}>
        <${Field} id="key" name="key" label="API key" type="password" autocomplete="off" required />
      <//>
      <${Check} id="stay" label="Stay signed in on this device" />
    </main>
  `;
}
