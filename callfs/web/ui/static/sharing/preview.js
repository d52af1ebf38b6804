// Asks the server who would gain or lose access by an operation, and puts the answer into words.

import { session } from "../account/session.js";
import { call } from "../common/api.js";
import { countText } from "../common/format.js";
import { personText } from "../common/people.js";
import { html } from "../common/preact.js";
import { subjectText } from "./access.js";

/**
 * @typedef {{subject: string, path?: string, created_by?: string}} Reader
 * @typedef {{source: string, name?: string, overwrite?: boolean}} Source
 * @typedef {{gains: Reader[], loses: Reader[], links_ended: number, private: string[], needs_manage: string[]}} Preview
 */

const ENTRIES_PER_REQUEST = 1000;

/**
 * Preview an operation. `private` and `needs_manage` in the result list sources.
 * @param {"move" | "copy" | "make_private"} operation
 * @param {Source[]} entries
 * @param {{directory?: string, share?: boolean}} options
 */
export async function preview(operation, entries, options = {}) {
  /** @type {Preview} */
  const all = { gains: [], loses: [], links_ended: 0, private: [], needs_manage: [] };
  for (let start = 0; start < entries.length; start += ENTRIES_PER_REQUEST) {
    /** @type {Preview} */
    const part = await call("POST", "readers/preview", { operation, entries: entries.slice(start, start + ENTRIES_PER_REQUEST), ...options });
    all.gains.push(...part.gains);
    all.loses.push(...part.loses);
    all.links_ended += part.links_ended;
    all.private.push(...part.private);
    all.needs_manage.push(...part.needs_manage);
  }
  return all;
}

/** @param {Reader} reader */
function readerText({ subject, path, created_by: creator = "" }) {
  if (subject === "others") return "all users who are not restricted";
  if (subject === "anyone") return "anyone without signing in";
  if (subject === "link") return `anyone with ${creator === session.value.me.user ? "your" : `${personText(creator)}'s`} link to ${path}`;
  return subjectText(subject);
}

/** @param {Reader[]} readers */
export const namesOf = (readers) => [...new Set(readers.map(readerText))].join(", ");

/** @param {Preview} change */
export const changesAccess = ({ gains, loses, links_ended: ended }) => gains.length + loses.length + ended > 0;

/** @param {{readers: Reader[]}} properties */
export const Losers = ({ readers }) =>
  readers.length > 0 && html`<p>This takes access away from <strong><bdi>${namesOf(readers)}</bdi></strong>, unless they also have it in another way.</p>`;

/** @param {{change: Preview}} properties */
export const AccessChange = ({ change: { gains, loses, links_ended: ended } }) => html`
  ${gains.length > 0 && html`<p>The destination is shared with <strong><bdi>${namesOf(gains)}</bdi></strong>, so they will be able to read what you put there.</p>`}
  <${Losers} readers=${loses} />
  ${ended > 0 && html`<p>${countText(ended, "link")} to the replaced content will stop working.</p>`}
`;
