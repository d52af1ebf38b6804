// The HTTP client for the server that served this page.

import { BUSY_MESSAGE, Patience, requestedDelay, sleep } from "./busy.js";
import { Store } from "./hooks.js";
import { encodePath, isDotSegment } from "./paths.js";

export const BASE_URL = new URL(".", document.baseURI);

/** The API key or session key that authenticates requests, or null. */
export const credential = new Store(null);

/** The number of requests that are waiting for a busy server. */
export const delayedRequests = new Store(0);

/**
 * A failed request. `code` is the API error code. `status` is 0 if there was no response.
 * `isBusy` says that an overloaded server has not carried it out, and `delay` is its `Retry-After` in milliseconds.
 */
export class ApiError extends Error {
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** Return the URL of a path below a route. Undefined values in `query` are omitted, and arrays are repeated. */
export function urlOf(path, query = {}, route = "files") {
  const target = `v1/${route}${encodePath(path)}`;
  // The browser would resolve these, and send the request to another route.
  if (target.split("/").some(isDotSegment)) throw new Error('A path cannot contain "." or "..".');
  const url = new URL(target, BASE_URL);
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values ?? []].flat()) url.searchParams.append(name, value);
  }
  return url;
}

export const authorization = () => (credential.value === null ? {} : { Authorization: `Bearer ${credential.value}` });

/**
 * Build an error from a failed response, whose headers `header` looks up.
 * If the `key` that was sent has stopped working, `credential` emits "refused".
 */
export function failure(status, text, key, header) {
  if (status === 401 && key !== null && key === credential.value) credential.dispatchEvent(new Event("refused"));
  const delay = requestedDelay(header);
  try {
    const { code, message, ...details } = JSON.parse(text);
    const isBusy = details.busy === true;
    return Object.assign(new ApiError(status, code, isBusy ? BUSY_MESSAGE : message), { details, isBusy, delay });
  } catch {
    // The reason is unknown, because a proxy has responded, or because the response to HEAD has no body.
    const message = status === 503 && delay ? "The server is busy or unavailable." : `The server returned status ${status}.`;
    return Object.assign(new ApiError(status, "", message), { delay });
  }
}

/**
 * Send a request and return the response. Repeat it for a while if the server is busy. Throw if it fails.
 * @type {(method: string, url: URL, options?: {headers?: object, json?: unknown, body?: BodyInit, signal?: AbortSignal}) => Promise<Response>}
 */
export async function request(method, url, { headers = {}, json, body = JSON.stringify(json), signal } = {}) {
  const key = headers.Authorization ? null : credential.value;
  // A repeat keeps the key, even if another user has signed in meanwhile.
  const options = { method, body, signal, cache: "no-store", headers: { ...authorization(), ...headers } };
  const patience = new Patience();
  let isDelayed = false;
  try {
    for (;;) {
      const response = await fetch(url, options).catch((error) => {
        throw error.name === "AbortError" ? error : new ApiError(0, "", "Cannot reach the server.");
      });
      if (response.ok) return response;
      const error = failure(response.status, await response.text(), key, (name) => response.headers.get(name));
      const delay = mayRepeat(method, error) && patience.delay(error.delay);
      if (!delay) throw error;
      if (!isDelayed) delayedRequests.set(delayedRequests.value + 1);
      isDelayed = true;
      await sleep(delay, signal);
    }
  } finally {
    if (isDelayed) delayedRequests.set(delayedRequests.value - 1);
  }
}

/** A proxy may have passed a change on before it refused it. An outage that has an error code is shown at once. */
const mayRepeat = (method, { isBusy, status, code, delay }) => isBusy || (status === 503 && !code && delay && ["GET", "HEAD"].includes(method));

/** Call a URL, or a route below /v1 such as "users/alice". Return the JSON response, or null if there is none. */
export async function call(method, route, json, signal) {
  const response = await request(method, route instanceof URL ? route : urlOf("", {}, route), { json, signal });
  return response.status === 204 ? null : response.json();
}

export const get = (route, signal) => call("GET", route, undefined, signal);

/** Return the entity tag in response headers. Compressing proxies make it weak. */
export const etagOf = (headers) => headers?.get("ETag")?.replace(/^W\//, "");

export const createFolder = (path, headers) => request("POST", urlOf(`${path}/`), { headers });

/** Return the path of the nearest private folder at or above a path, or undefined. */
export async function nearestPrivate(path, signal) {
  const access = await get(urlOf(path, { links: false }, "grants"), signal);
  return access.private.findLast((entry) => access.type === "directory" || entry.path !== access.path)?.path;
}

/** Return the header that keeps a write from recreating a moved private folder as a public one. */
export const ifPrivate = (folder) => (folder ? { "X-CallFS-If-Private": encodePath(folder) } : {});
