// The signed-in state: where the key is stored, the session cookie, and sharing both between tabs.

import { call, credential, get, request, urlOf } from "../common/api.js";
import { confirm } from "../common/dialogs.js";
import { Store } from "../common/hooks.js";
import { navigate } from "../common/router.js";
import { unfinishedWork } from "../common/unfinished.js";

const STORAGE_KEY = "callfs-key";
// A random ID of the current sign-in. Each tab stores a copy with its key, and so notices a sign-out that it missed.
const SIGN_IN_ID = "callfs-sign-in-id";
const RENEWAL_MS = 3600_000;

/** `{me}` once signed in, `{problem, hasExpired}` when signed out, and null until that is known. */
export const session = new Store(null);

// Only pages of this origin can use the channel. Stored files are served in a sandbox, which has another origin.
const tabs = new BroadcastChannel(`callfs ${location.pathname}`);

export const isSession = (key = credential.value) => /^cfs_s[0-9a-f]+_/.test(key ?? "");
/** Return whether the key in use allows less than its user may do. It then cannot manage credentials. */
export const isLimited = (me) => me.level !== "manage" || me.path !== "/";
const isRunning = (copy) => copy.state === "running";
export const staysSignedIn = () => localStorage.getItem(STORAGE_KEY) !== null;

/** Check a key, and get the cookie with which the browser loads images, videos and downloads. */
async function open(key) {
  const headers = { Authorization: `Bearer ${key}` };
  const [me] = await Promise.all([
    request("GET", urlOf("", {}, "me"), { headers }).then((response) => response.json()),
    request("POST", urlOf("", {}, "session"), { headers }),
  ]);
  credential.set(key);
  session.set({ me });
}

/** Use a new key in all tabs, and end the session that it replaces. Every sign-in method finishes here. */
export async function signIn(key, stay) {
  if (!/^[ -~]*$/.test(key)) throw new Error("Invalid API key.");
  // After a visit to the provider, the former key is only in the storage.
  const former = new Set([credential.value, localStorage.getItem(STORAGE_KEY), sessionStorage.getItem(STORAGE_KEY)]);
  await open(key);
  const id = crypto.getRandomValues(new Uint32Array(2)).join("-");
  localStorage.removeItem(STORAGE_KEY);
  localStorage.setItem(SIGN_IN_ID, id);
  if (stay) localStorage.setItem(STORAGE_KEY, key);
  keepInTab(key, id);
  tabs.postMessage({ key, id });
  for (const replaced of former) {
    // It may have ended already. The new sign-in stands in any case.
    if (replaced !== key && isSession(replaced)) await endUnlessCopying(replaced).catch(() => {});
  }
}

/** End a session, unless that would stop a copy. It then expires like that of a closed tab. */
async function endUnlessCopying(key) {
  const headers = { Authorization: `Bearer ${key}` };
  const { items } = await (await request("GET", urlOf("", {}, "copies"), { headers })).json();
  if (!items.some(isRunning)) await request("DELETE", urlOf("", {}, "login"), { headers });
}

function keepInTab(key, id) {
  sessionStorage.setItem(STORAGE_KEY, key);
  sessionStorage.setItem(SIGN_IN_ID, id);
}

const isCurrent = () => localStorage.getItem(SIGN_IN_ID) !== null && localStorage.getItem(SIGN_IN_ID) === sessionStorage.getItem(SIGN_IN_ID);

/** Forget the key in this tab, and in the browser unless another tab has stored a newer one. */
function forget(state = {}, key = credential.value) {
  credential.set(null);
  sessionStorage.removeItem(STORAGE_KEY);
  sessionStorage.removeItem(SIGN_IN_ID);
  if (localStorage.getItem(STORAGE_KEY) === key) localStorage.removeItem(STORAGE_KEY);
  session.set(state);
}

const expire = (key) => forget({ problem: new Error("Your session has ended. Sign in again."), hasExpired: true }, key);

let revocations = 0;

/** Run a job that revokes the session. A 401 meanwhile is no expiry, and other nodes may still accept the session. */
function revoking(job) {
  revocations++;
  return job().finally(() => revocations--);
}

/** Sign out of all tabs. The sign-in page reports a session that the server could not end. */
export async function signOut() {
  const copies = isSession() ? await get("copies").then(({ items }) => items, () => []) : [];
  const warnings = await unfinishedWork();
  if (copies.some(isRunning)) warnings.push("A copy is still running, and stops if you sign out. If you only close the tab, it continues.");
  if (warnings.length && !(await confirm("Sign out?", warnings.join(" "), "Sign out"))) return;
  const problems = [];
  await revoking(async () => {
    for (const route of isSession() ? ["session", "login"] : ["session"]) {
      await call("DELETE", route).catch((error) => error.status === 401 || problems.push(error.message));
    }
  });
  localStorage.removeItem(SIGN_IN_ID);
  tabs.postMessage({ hasEnded: true });
  forget({ problem: problems.length ? new Error(`The session could not be ended: ${problems[0]}`) : undefined });
  // The next user starts in their own folder.
  navigate(location.pathname, { replace: true });
}

/** Run a request that ends all sessions. `job` resolves to the session that replaces this tab's, if it has one. */
export function replacingSession(job) {
  const stay = staysSignedIn();
  return revoking(async () => {
    const next = await job();
    if (next) await signIn(next.key, stay).catch(() => expire());
  });
}

export function changePassword(user, password, current) {
  const json = { password, current_password: current || null };
  return replacingSession(() => (isSession() ? call("POST", "me/password", json) : call("PUT", urlOf(`/${user}/password`, {}, "users"), json)));
}

/** Continue with a stored key. Without one, ask the other tabs for theirs. */
export async function resume(problem) {
  const key = localStorage.getItem(STORAGE_KEY) ?? (isCurrent() ? sessionStorage.getItem(STORAGE_KEY) : null);
  if (key === null) {
    forget({ problem });
    return tabs.postMessage({ wantsKey: true });
  }
  keepInTab(key, localStorage.getItem(SIGN_IN_ID));
  // The key is kept if the server is only unavailable, so that reloading the page suffices.
  await open(key).catch((error) => (error.status === 401 ? expire(key) : session.set({ problem: error })));
}

tabs.onmessage = ({ data: { wantsKey, key, id, hasEnded } }) => {
  if (wantsKey && credential.value !== null && isCurrent()) tabs.postMessage({ key: credential.value, id: sessionStorage.getItem(SIGN_IN_ID) });
  // All tabs share one cookie, so they must have the same user.
  if (key && id !== sessionStorage.getItem(SIGN_IN_ID)) open(key).then(() => keepInTab(key, id), () => {});
  if (hasEnded) forget();
};
// A page that the browser has kept for the Back button receives no messages.
addEventListener("pageshow", ({ persisted }) => persisted && !isCurrent() && resume());
credential.addEventListener("refused", () => revocations > 0 || expire());
setInterval(() => credential.value !== null && call("POST", "session").catch(() => {}), RENEWAL_MS);

/** Return the folder to open first: the path of a limited key, or else the user's home, or else the root. */
export async function firstFolder({ user, path }) {
  if (path !== "/") return path;
  const { items } = await get("shared");
  return items.find((each) => each.path === `/home/${user}`)?.path ?? "/";
}
