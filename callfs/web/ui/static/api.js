// The API client for the server that served this page.

const BASE_URL = new URL(".", document.baseURI);
const STORAGE_KEY = "callfs-key";
const RENEWAL_MS = 3600_000;
const FIRST_PAGE_SIZE = 500;
const PAGE_SIZE = 5000;

let key = sessionStorage.getItem(STORAGE_KEY) ?? localStorage.getItem(STORAGE_KEY);
let renewal;

/** A failed request. `code` is the API error code. */
export class ApiError extends Error {
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** Return the URL of a file or directory. */
export function urlOf(path, query = {}, route = "files") {
  const url = new URL(`v1/${route}${path.split("/").map(encodeURIComponent).join("/")}`, BASE_URL);
  for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value);
  return url;
}

export const authorization = () => (key === null ? {} : { Authorization: `Bearer ${key}` });

/** Build an error from a response's status and body. */
export function parseError(status, text) {
  try {
    const { code, message } = JSON.parse(text);
    return new ApiError(status, code, message);
  } catch {
    return new ApiError(status, "", `The server returned status ${status}.`);
  }
}

/** Send a request and return the response. Throw if it fails. */
export async function request(method, url, { headers = {}, json, signal } = {}) {
  const body = json === undefined ? undefined : JSON.stringify(json);
  let response;
  try {
    response = await fetch(url, { method, body, signal, headers: { ...authorization(), ...headers } });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "", "Cannot reach the server.");
  }
  if (!response.ok) throw parseError(response.status, await response.text());
  return response;
}

/** Call a route below /v1, and return its JSON response if it has one. */
export async function call(method, route, json) {
  const response = await request(method, urlOf("", {}, route), { json });
  return response.status === 204 ? null : response.json();
}

export const isSession = () => /^cfs_s[0-9a-f]+_/.test(key ?? "");
export const staysSignedIn = () => localStorage.getItem(STORAGE_KEY) !== null;
export const isSignedIn = () => key !== null;

/**
 * Get the session cookie, which the browser uses for images, videos and downloads.
 * All other requests send the API key.
 */
export async function openSession() {
  await request("POST", new URL("v1/session", BASE_URL));
  clearInterval(renewal);
  renewal = setInterval(() => request("POST", new URL("v1/session", BASE_URL)).catch(() => {}), RENEWAL_MS);
}

export async function signIn(newKey, stay) {
  key = newKey;
  try {
    await openSession();
  } catch (error) {
    key = null;
    throw error;
  }
  sessionStorage.removeItem(STORAGE_KEY);
  (stay ? localStorage : sessionStorage).setItem(STORAGE_KEY, newKey);
}

/** Forget the key. Throw if it belongs to a session that the server could not end. */
export async function signOut() {
  await call("DELETE", "session").catch(() => {});
  try {
    if (isSession()) await call("DELETE", "login");
  } finally {
    clearKey();
  }
}

export function clearKey() {
  clearInterval(renewal);
  key = null;
  sessionStorage.removeItem(STORAGE_KEY);
  localStorage.removeItem(STORAGE_KEY);
}

/** Yield a directory's entries in pages. The first page is small so that it arrives quickly. */
export async function* entriesOf(path, signal) {
  let query = { limit: FIRST_PAGE_SIZE };
  while (query) {
    const page = await (await request("GET", urlOf(path, query, "directories"), { signal })).json();
    yield page.items;
    query = page.next_cursor ? { limit: PAGE_SIZE, cursor: page.next_cursor } : null;
  }
}

export const createFolder = (path) => request("POST", urlOf(`${path}/`));
export const remove = (path, recursive) => request("DELETE", urlOf(path, recursive ? { recursive } : {}));
export const rename = (path, name) => request("PATCH", urlOf(path), { json: { name } });
export const move = (path, destination) => request("PATCH", urlOf(path), { json: { destination } });
