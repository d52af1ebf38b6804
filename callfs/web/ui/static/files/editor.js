// Edits a text file. A save fails if the file has changed since it was read.

import { session } from "../account/session.js";
import { etagOf, request, urlOf } from "../common/api.js";
import { confirm, Modal, mount } from "../common/dialogs.js";
import { useEvent } from "../common/hooks.js";
import { Name } from "../common/name.js";
import { join, nameOf, parentOf, withSuffix } from "../common/paths.js";
import { html, useLayoutEffect, useRef, useState } from "../common/preact.js";
import { trackUnfinished } from "../common/unfinished.js";
import { Action, Problem, useJob } from "../common/widgets.js";
import { askName, markModified } from "./operations.js";
import { stat } from "./stat.js";
import { encodeText, readText, typeFor } from "./text.js";

// Sync tools record these facts about a file's content as user metadata, and would overwrite an edit that kept them.
const CONTENT_FACT =
  /^x-callfs-meta-(.*[-_])?([mc]time|(last[-_]?)?modified(time)?|md5|sha-?\d|crc|checksum|hash|digest|etag|content[-_]length|s3cmd-attrs)(\d|chksum|sum|[-_]|$)/;

// An upload replaces these, so they are sent again. "private, no-cache" is the default, not a stored value.
const isPreserved = ([name, value]) =>
  (/^(content-(type|language|disposition)|x-callfs-(tags|meta-.*))$/.test(name) && !CONTENT_FACT.test(name)) ||
  (name === "cache-control" && !/^(private, )?no-cache$/.test(value));

// An editor holds a lock while it has unsaved text, which tells the other tabs. Browsers have locks only over HTTPS.
const LOCK_PREFIX = `callfs unsaved ${location.pathname} `;

/** Tell all tabs that a file has unsaved text, until the returned function is called. */
function announceUnsaved(path) {
  const { promise, resolve } = Promise.withResolvers();
  navigator.locks?.request(LOCK_PREFIX + nameOf(path), { mode: "shared" }, () => promise);
  return resolve;
}

trackUnfinished(async () => {
  const { held = [] } = (await navigator.locks?.query()) ?? {};
  const names = new Set(held.filter(({ name }) => name.startsWith(LOCK_PREFIX)).map(({ name }) => name.slice(LOCK_PREFIX.length)));
  return names.size > 0 && `Another tab has unsaved changes to ${[...names].join(", ")}. The text stays visible there, and you must sign in again to save it.`;
});

function Editor({ original, file, user, close }) {
  const [saved, setSaved] = useState({ path: original, text: file.text, etag: file.etag });
  const [text, setText] = useState(file.text);
  const [hasConflict, setConflict] = useState(false);
  const { me, hasExpired } = session.use();
  /** The text of the last save whose response did not arrive. */
  const unconfirmed = useRef();
  const isDirty = text !== saved.text;
  useEvent("beforeunload", (event) => isDirty && event.preventDefault());
  useLayoutEffect(() => (isDirty ? announceUnsaved(saved.path) : undefined), [isDirty, saved.path]);
  // Only unsaved text is a reason to show the file after its user has left.
  useLayoutEffect(() => void (me?.user !== user && !hasExpired && !isDirty && close()), [me?.user, hasExpired]);

  /** Write the text if the file's entity tag is `etag`, or if there is no file and `etag` is undefined. */
  async function write(path, etag) {
    const current = await stat(saved.path).catch((error) => (error.status === 404 ? null : Promise.reject(error)));
    const attributes = current ? [...current.headers].filter(isPreserved) : [["content-type", "text/plain; charset=utf-8"]];
    // A new file is private unless others could read the original.
    const condition = etag ? { "If-Match": etag } : { "If-None-Match": "*", "X-CallFS-Create-Mode": current?.mode ?? "0600" };
    const headers = { ...Object.fromEntries(attributes), ...condition };
    if (headers["content-type"]) headers["content-type"] = typeFor(text, headers["content-type"]);
    const response = await request("PUT", urlOf(path), { headers, body: encodeText(text, file) });
    setSaved({ path, text, etag: etagOf(response.headers) });
    unconfirmed.current = undefined;
    setConflict(false);
    markModified();
  }

  /** Return the entity tag that the file must have. A save whose response was lost is not somebody else's change. */
  async function expectedEtag() {
    if (unconfirmed.current === undefined) return saved.etag;
    const current = await readText(saved.path);
    if (current.text !== unconfirmed.current) return saved.etag;
    setSaved({ path: saved.path, text: current.text, etag: current.etag });
    return current.etag;
  }

  const [save, isSaving, error] = useJob(async () => {
    if (me?.user !== user) return;
    try {
      const etag = await expectedEtag();
      unconfirmed.current = text;
      await write(saved.path, etag);
    } catch (problem) {
      if (![404, 412].includes(problem.status)) throw problem;
      setConflict(true);
    }
  });
  const saveCopy = () =>
    askName("Save a copy", "Save", withSuffix(nameOf(saved.path), "my version"), (name) =>
      write(join(parentOf(saved.path), name)).catch((problem) => Promise.reject(problem.status === 412 ? new Error(`${name} already exists.`) : problem)),
    );
  async function overwrite() {
    const current = await stat(saved.path).catch((problem) => (problem.status === 404 ? {} : Promise.reject(problem)));
    await write(saved.path, current.etag);
  }
  async function onClose() {
    if (!isDirty || (await confirm("Discard your changes?", "The changes that you have not saved will be lost.", "Discard"))) close();
  }
  function onKeyDown(event) {
    if (event.key !== "s" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    save();
  }

  const tools = html`
    <span class="hint" role="status">${isSaving ? "Saving…" : isDirty ? "Unsaved changes" : saved.etag !== file.etag && "Saved"}</span>
    <button class="main" aria-disabled=${isSaving} onClick=${() => save()}>Save</button>
  `;
  return html`
    <${Modal} id="editor" class="full" title=${html`<${Name} text=${nameOf(saved.path)} />`} tools=${tools} onClose=${onClose} onKeyDown=${onKeyDown}>
      ${!me && html`
        <div class="banner">
          <p class="problem" role="alert">Your session has ended. <a href="" target="_blank">Sign in in a new tab</a>, then save again.</p>
        </div>
      `}
      ${me && me.user !== user && html`
        <div class="banner">
          <p class="problem" role="alert">${me.user} is now signed in. To save, <a href="" target="_blank">sign in as ${user} in a new tab</a>.</p>
        </div>
      `}
      ${error && error.status !== 401 && html`<div class="banner"><${Problem} error=${error} /></div>`}
      ${hasConflict && me?.user === user && html`
        <div class="banner">
          <p class="problem" role="alert">Not saved: the file has been changed, moved or deleted since you opened it.</p>
          <${Action} run=${saveCopy}>Save as a copy<//>
          <${Action} class="danger" run=${overwrite}>Overwrite<//>
        </div>
      `}
      ${file.hasMixedNewlines && html`<p class="banner">This file has mixed line endings. Saving makes them all like the first.</p>`}
      <textarea aria-label="Content" spellcheck=${false} value=${text} onInput=${({ target }) => setText(target.value)} />
    <//>
  `;
}

/** Open the editor. It stays open after Back and when the session ends, so that neither discards changes. */
export async function edit(path) {
  const { user } = session.value.me;
  const file = await readText(path);
  if (file.encoding !== "utf-8" || file.text.includes("\0")) throw new Error("Only UTF-8 text can be edited here, and this file is not.");
  await mount((close) => html`<${Editor} original=${path} file=${file} user=${user} close=${close} />`, { holdsWork: true, outlastsUser: true });
}
