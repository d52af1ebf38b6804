// The values that a WebDAV app needs, and the page that shows them on a phone that has scanned their QR code.

import { BASE_URL, request, urlOf } from "../common/api.js";
import { useLoad, useTitle } from "../common/hooks.js";
import { encodePath, join } from "../common/paths.js";
import { html, useLayoutEffect, useRef } from "../common/preact.js";
import { navigate, route } from "../common/router.js";
import { Copyable, Loaded } from "../common/widgets.js";

/** @typedef {{address: string, user: string, password: string}} Settings */

/** @param {Settings} settings */
export const WebdavSettings = ({ address, user, password }) => html`
  <${Copyable} label="WebDAV address" text=${address} />
  <${Copyable} label="User name" text=${user} />
  <${Copyable} label="Key (enter it as the password)" text=${password} />
`;

/**
 * Ask the server about a key, without signing in. A link therefore cannot make this page show a foreign address.
 * @param {string | undefined} key
 * @returns {Promise<Settings>}
 */
async function settingsOf(key) {
  if (!key || !/^\w+$/.test(key)) throw new Error("Scan the QR code again. If it is no longer shown, connect the device again.");
  const response = await request("GET", urlOf("", {}, "me"), { headers: { Authorization: `Bearer ${key}` } }).catch((error) => {
    throw error.status === 401 ? new Error("This key was revoked or has expired. Connect the device again.") : error;
  });
  const { user, path } = await response.json();
  return { address: `${BASE_URL}dav${encodePath(join(path, ""))}`, user, password: key };
}

export function ScannedDevice() {
  useTitle("Connect this device");
  const scanned = route.use().query.key;
  const key = useRef(scanned);
  if (scanned) key.current = scanned;
  // The key leaves the address bar, where it could be shared or bookmarked.
  useLayoutEffect(() => navigate("#device", { replace: true }), [scanned]);
  const result = useLoad(() => settingsOf(key.current), [key.current]);
  /** @param {Settings} settings */
  const content = (settings) => html`
    <p>Add a WebDAV server in your app, and copy these values into it.</p>
    <${WebdavSettings} ...${settings} />
    <p class="hint">Then close this page and delete it from the browser's history, which may keep the key.</p>
  `;
  return html`<main id="scanned-device"><h1>Connect this device</h1><${Loaded} result=${result}>${content}<//></main>`;
}
