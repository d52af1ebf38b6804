// What a key can do now. It never has more access than its user, and does not follow a renamed folder.

import { get, urlOf } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { useLoad } from "../common/hooks.js";
import { isWithin } from "../common/paths.js";
import { html } from "../common/preact.js";
import { LEVELS } from "../sharing/access.js";
import { session } from "./session.js";

/**
 * @typedef {keyof typeof LEVELS} Level
 * @typedef {{path: string, level: Level}} Access
 * @typedef {Access & {user: string, expires_at?: string}} Key
 */

const MAX_SUBFOLDERS = 3;

/** @param {Level} level */
const rank = (level) => Object.keys(LEVELS).indexOf(level);

/** @type {(first: Level, second: Level) => Level} */
export const lowerLevel = (first, second) => (rank(first) < rank(second) ? first : second);

/**
 * Return a user's level on a path, or null if it is missing. The default is the user who is signed in.
 * @type {(path: string, user?: string, signal?: AbortSignal) => Promise<Level | null>}
 */
export async function levelOn(path, user, signal) {
  try {
    return (await get(urlOf(path, { user, links: false }, "grants"), signal)).level;
  } catch (/** @type {any} */ error) {
    if (error.status === 404) return null;
    if (error.status === 403) return "none";
    throw error;
  }
}

/**
 * The server tells only administrators whether a path that they cannot open exists.
 * @param {string} path
 */
const missingText = (path) => `${path} does not exist${session.value.me?.is_admin ? "" : ", or you cannot open it"}`;

/**
 * Ask before something is set up for a folder that does not exist. Throw if the user declines.
 * @type {(path: string, consequence: string) => Promise<void>}
 */
export async function confirmFolder(path, consequence) {
  if ((await levelOn(path)) !== null) return;
  const text = html`<p>${missingText(path)}. Capitals count.</p><p>${consequence} until a folder with exactly this path is available.</p>`;
  if (!(await showForm("Folder not found", text, { label: "Use it anyway" }))) throw new Error(`${missingText(path)}. Enter another folder.`);
}

/**
 * Return the key's level on its folder, and the subfolders in which a grant gives it more.
 * @type {(key: Key, signal: AbortSignal) => Promise<{level: Level, subfolders: Access[], isMissing?: boolean}>}
 */
async function loadAccess({ user, path, level: limit }, signal) {
  const own = await levelOn(path, user, signal);
  const level = lowerLevel(own ?? "none", limit);
  if (level === limit) return { level, subfolders: [] };
  /** @type {{items: Access[]}} */
  const { items } = await get(urlOf("", { user }, "shared"), signal);
  const within = items.filter((each) => isWithin(each.path, path)).map((each) => ({ path: each.path, level: lowerLevel(each.level, limit) }));
  const subfolders = within.filter((each) => rank(each.level) > rank(level));
  return { level, subfolders, isMissing: own === null && !subfolders.length };
}

/** @param {Access} access */
const levelIn = ({ level, path }) => `${LEVELS[level]} in ${path}`;

/** @param {{apiKey: Key}} attributes */
function FolderAccess({ apiKey: key }) {
  const { data, error } = useLoad((/** @type {AbortSignal} */ signal) => loadAccess(key, signal), [key]);
  if (error) return html`At most: ${levelIn(key)}<small>The account's access could not be checked.</small>`;
  if (!data) return html`<span class="hint">Checking…</span>`;
  if (data.isMissing) {
    return html`<span class="warning">${missingText(key.path)}</span><small>A key does not follow a renamed folder.</small>`;
  }
  const { level, subfolders } = data;
  return html`
    ${levelIn({ level, path: key.path })}
    ${subfolders.slice(0, MAX_SUBFOLDERS).map((/** @type {Access} */ each) => html`<small>${levelIn(each)}</small>`)}
    ${subfolders.length > MAX_SUBFOLDERS && html`<small>More access in further subfolders</small>`}
    ${level !== key.level && html`<small>The account's own access limits this key.</small>`}
  `;
}

/**
 * A description of what a stored key can do. `isDisabled` says that its user is.
 * @param {{apiKey: Key, isDisabled?: boolean}} attributes
 */
export function KeyAccess({ apiKey: key, isDisabled }) {
  if (isDisabled) return "None while the user is disabled";
  if (key.expires_at && new Date(key.expires_at) <= new Date()) return "None, because it has expired";
  if (key.path !== "/") return html`<${FolderAccess} apiKey=${key} />`;
  return key.level === "manage" ? "Same as the account" : `${LEVELS[key.level]} where the account can`;
}
