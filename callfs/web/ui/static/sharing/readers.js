// Finds out who gains access when entries are moved or copied into a folder.

import { get, urlOf } from "../common/api.js";
import { parentOf } from "../common/paths.js";
import { isPrivate } from "../files/kinds.js";
import { subjectText } from "./access.js";

const OTHERS = "all users who are not restricted";

/** Return the ways in to a new file of a folder, as a map from an ID to `{text, seesPrivate, isOwner}`. */
async function readersOf(folder) {
  const { user, grants, links, owners, private: closed } = await get(urlOf(folder, {}, "grants"));
  const coversNewFiles = ({ source, allows, is_suspended: isSuspended }) => !source || (source === "policy" && allows === "download" && !isSuspended);
  const granted = grants.filter((each) => coversNewFiles(each) && !each.blocked_by && each.subject !== `user:${user}`);
  const otherOwners = owners.filter((each) => closed.length && each.user !== user && each.level !== "none" && !granted.some(({ subject }) => subject === `user:${each.user}`));
  // A link shows the private files of its creator.
  function ofLink({ path, created_by: creator, expires_at: expiry }) {
    const text = `anyone with ${creator === user ? "your" : `${creator}'s`} link to ${path}`;
    return [`${text} ${expiry}`, { text, seesPrivate: creator === user }];
  }
  return new Map([
    ...granted.map(({ subject }) => [subject, { text: subjectText(subject) }]),
    ...otherOwners.map((each) => [`user:${each.user}`, { text: each.user, isOwner: true }]),
    ...links.filter(({ kind }) => kind === "download").map(ofLink),
    ...(closed.length ? [] : [[OTHERS, { text: OTHERS }]]),
  ]);
}

const namesOf = (readers) => [...new Set(readers.map(({ text }) => text))].join(", ");

/**
 * Return who can read entries in a folder, but not where they are now. The values are lists of names, as text.
 * `all` get what keeps its mode, `invited` are those of them with a grant or link, and `always` also get what is private.
 */
export async function newReaders(entries, folder) {
  const there = await readersOf(folder);
  const gained = new Set();
  const parentsOf = (some) => new Set(some.map(({ path }) => parentOf(path)));
  const withReadable = parentsOf(entries.filter((entry) => !isPrivate(entry)));
  for (const parent of there.size ? parentsOf(entries) : []) {
    // The user may have a grant on an entry, but not on its parent.
    const here = await readersOf(parent).catch((error) => ([403, 404].includes(error.status) ? new Map() : Promise.reject(error)));
    // Ownership counts only for users who are not restricted.
    const readsHere = (id, { isOwner }) => here.has(id) || (isOwner && here.has(OTHERS));
    for (const [id, reader] of there) if (!readsHere(id, reader) && (withReadable.has(parent) || reader.seesPrivate)) gained.add(reader);
  }
  const readers = [...gained];
  return {
    all: namesOf(readers),
    invited: namesOf(readers.filter(({ text }) => text !== OTHERS)),
    always: namesOf(readers.filter(({ seesPrivate }) => seesPrivate)),
  };
}
