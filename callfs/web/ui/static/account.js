// Signing in with a password, a provider or a key, and changing the password.

import * as api from "./api.js";
import { showDialog } from "./dialogs.js";
import { get, make } from "./dom.js";

const FLOW_KEY = "callfs-sign-in";

const sentence = (text) => text[0].toUpperCase() + text.slice(1);
export const showProblem = (text) => (get("sign-in-error").textContent = text && sentence(text));

/** Connect the sign-in forms. `done` is called after a successful sign-in. */
export function connectSignIn(done) {
  const submit = (id, getKey, refusal) =>
    get(id).addEventListener("submit", async (event) => {
      event.preventDefault();
      showProblem("");
      try {
        await api.signIn(await getKey(), get("stay").checked);
        get("key").value = get("password").value = "";
        done();
      } catch (error) {
        showProblem((error.status === 401 && refusal) || error.message);
      }
    });
  submit("by-key", () => get("key").value.trim(), "Invalid API key.");
  submit("by-password", () => sessionFor(get("user").value.trim(), get("password").value));
  get("by-provider").onclick = () => goToProvider().catch((error) => showProblem(error.message));
}

const sessionFor = async (user, password) => (await api.call("POST", "login", { user, password })).key;

/** Show the sign-in methods that the server offers on this connection. */
export async function showSignIn() {
  const [refusal, { name }] = await Promise.all([
    api.call("GET", "login").catch((error) => error),
    api.call("GET", "oidc").catch(() => ({})),
  ]);
  get("by-password").hidden = refusal !== null;
  get("no-password").hidden = refusal?.status !== 403;
  get("by-provider").hidden = !name;
  get("by-provider").textContent = `Sign in with ${name}`;
  get("sign-in").hidden = false;
  get(name ? "by-provider" : refusal ? "key" : "user").focus();
}

async function goToProvider() {
  const { url, flow } = await api.call("POST", "oidc/start");
  // Some browsers lose sessionStorage when the tab visits another site.
  localStorage.setItem(FLOW_KEY, JSON.stringify({ flow, stay: get("stay").checked, hash: location.hash }));
  location.assign(url);
}

/** Finish a sign-in if the provider has sent the browser back to this page. */
export async function returnFromProvider() {
  const query = new URLSearchParams(location.search);
  if (!query.has("state") && !query.has("error")) return;
  const { flow, stay, hash = "" } = JSON.parse(localStorage.getItem(FLOW_KEY)) ?? {};
  localStorage.removeItem(FLOW_KEY);
  history.replaceState(null, "", location.pathname + hash);
  if (!flow) return showProblem("This sign-in was not started here. Try again.");
  if (!query.has("code")) return showProblem(`The provider refused the sign-in: ${query.get("error")}`);
  try {
    const session = await api.call("POST", "oidc/finish", { flow, state: query.get("state"), code: query.get("code") });
    await api.signIn(session.key, stay);
  } catch (error) {
    showProblem(error.message);
  }
}

/** Return the folder to open first. A restricted user and a key with a path can do nothing in the root. */
export async function firstFolder({ user, path, is_restricted }) {
  if (path !== "/" || !is_restricted) return path;
  const { items } = await api.call("GET", "shared");
  return items.find((each) => each.path === `/home/${user}`)?.path ?? "/";
}

/** Show who is signed in, and offer to change their password. */
export async function showAccount() {
  const { user, groups, level, path } = await api.call("GET", "me");
  const isLimited = level !== "manage" || path !== "/";
  const lines = [`Groups: ${groups.join(", ") || "none"}`];
  if (isLimited) lines.push(`Your key allows ${level} in ${path}.`);
  else if (await api.call("GET", "login").catch(() => true)) lines.push("Setting a password requires HTTPS.");
  const route = `users/${encodeURIComponent(user)}`;
  const login = lines.length === 1 && (await api.call("GET", `${route}/login`));
  const action = login?.has_password ? "Change password" : "Set a password";
  const content = lines.map((line) => make("p", {}, line));
  if (await showDialog(`Signed in as ${user}`, content, login ? [[action, "yes"]] : [], "Close")) {
    await changePassword(action, user, route, login.has_password);
  }
}

async function changePassword(title, user, route, hasPassword) {
  const field = (autocomplete, minLength) => make("input", { type: "password", required: true, autocomplete, minLength });
  const [current, wanted, repeated] = [field("current-password", 1), field("new-password", 8), field("new-password", 8)];
  const rows = [["Current password", current], ["New password", wanted], ["Repeat it", repeated]].slice(hasPassword ? 0 : 1);
  const fields = make("div", { className: "fields" }, ...rows.map(([text, input]) => make("label", {}, make("span", {}, text), input)));
  fields.oninput = () => repeated.setCustomValidity(repeated.value === wanted.value ? "" : "The passwords differ.");
  const problem = make("p", { role: "alert" });
  while (await showDialog(title, [fields, problem], [["Save", "yes"]])) {
    try {
      await api.call("PUT", `${route}/password`, { password: wanted.value, current_password: current.value || null });
    } catch (error) {
      if (error.status === 401) throw error;
      problem.textContent = sentence(error.message);
      continue;
    }
    // The change has ended all sessions, including this one.
    if (api.isSession()) await api.signIn(await sessionFor(user, wanted.value), api.staysSignedIn());
    await showDialog("Password saved", [make("p", {}, "Your other sessions have ended.")], [], "Close");
    return;
  }
}
