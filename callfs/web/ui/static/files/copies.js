// The copies that run on the server: their progress, and their failures until the user dismisses them.

import { call, get, request, urlOf } from "../common/api.js";
import { countText, sizeText } from "../common/format.js";
import { html, useEffect, useState } from "../common/preact.js";
import { notify, notifyError } from "../common/toasts.js";
import { markModified } from "./operations.js";

const FIRST_POLL_MS = 100;
const MAX_POLL_MS = 1000;
const RETRY_MS = 5000;

/** The IDs of the copies that this tab has seen running, with a note for the report of their success. */
const watched = new Map();
const started = new EventTarget();

/** The functions that receive the success of a copy instead of the user, by its ID. */
const awaited = new Map();

async function post(order) {
  const response = await request("POST", urlOf("", {}, "copies"), { json: order, headers: { "X-CallFS-Readers": "source" } });
  return (await response.json()).id;
}

/** Start a copy, given the body of POST /v1/copies. */
export async function startCopy(order, note) {
  watched.set(await post(order), note);
  started.dispatchEvent(new Event("start"));
}

/** Like `startCopy`, but wait for the end. Return whether everything was copied. */
export async function runCopy(order) {
  const id = await post(order);
  return new Promise((resolve) => {
    awaited.set(id, resolve);
    started.dispatchEvent(new Event("start"));
  });
}

/** End the wait for each copy that is no longer running. One that was stopped is missing from the list. */
function settle(copies) {
  for (const [id, resolve] of awaited) {
    const state = copies.find((copy) => copy.id === id)?.state;
    if (state === "running") continue;
    awaited.delete(id);
    watched.delete(id);
    resolve(state === "done");
  }
}

const labelOf = ({ name, count }) => (count === 1 ? name : countText(count, "item"));

function noteChanges(copies) {
  for (const copy of copies) {
    if (copy.state === "running") watched.set(copy.id, watched.get(copy.id) ?? "");
    else if (watched.has(copy.id)) {
      if (copy.state === "done") notify(`Copied ${labelOf(copy)}.${watched.get(copy.id)}`);
      watched.delete(copy.id);
      markModified();
    }
  }
}

/** Return the user's copies, which are polled while any is running, and a function that reads them again. */
function useCopies() {
  const [copies, setCopies] = useState([]);
  useEffect(() => {
    let timer;
    let controller;
    const stop = () => (clearTimeout(timer), controller?.abort());
    async function poll(delay) {
      stop();
      const { signal } = (controller = new AbortController());
      try {
        const { items } = await get("copies", signal);
        signal.throwIfAborted();
        settle(items);
        noteChanges(items);
        setCopies(items);
        if (items.some(({ state }) => state === "running")) timer = setTimeout(poll, delay, Math.min(2 * delay, MAX_POLL_MS));
      } catch {
        if (!signal.aborted) timer = setTimeout(poll, RETRY_MS, delay);
      }
    }
    const restart = () => poll(FIRST_POLL_MS);
    started.addEventListener("start", restart);
    restart();
    return () => (stop(), settle([]), started.removeEventListener("start", restart));
  }, []);
  return [copies, () => started.dispatchEvent(new Event("start"))];
}

const Running = ({ copy }) => html`
  <div>
    Copying <bdi>${labelOf(copy)}</bdi>…
    <progress aria-label="Copying" />
    <small>${copy.files > 0 && `${countText(copy.files, "file")}, ${sizeText(copy.bytes)} so far. `}You can close this tab.</small>
  </div>
`;

function Failure({ copy }) {
  const { state, directory, current, count, copied, skipped, problems } = copy;
  return html`
    <div role="alert">
      <span class="problem">${state === "failed" ? `Could not copy ${countText(skipped, "item")}.` : "A copy was interrupted."}</span>
      ${problems.map(({ path, message }) => html`<small><bdi>${path}</bdi>: ${message}</small>`)}
      ${skipped > problems.length && html`<small>and ${skipped - problems.length} more</small>`}
      <small>
        The copy of <bdi>${labelOf(copy)}</bdi> to <bdi>${directory}</bdi> ${state === "failed" ? "is incomplete." : "did not finish."}
        ${current && html` Check <bdi>${current}</bdi>, which may be missing or incomplete.`}
        ${count > 1 && ` ${copied} of ${count} were copied completely.`}
      </small>
    </div>
  `;
}

export function CopyPanel() {
  const [copies, reload] = useCopies();
  async function remove({ id, state }) {
    await call("DELETE", `copies/${id}`).catch((error) => {
      if (error.status !== 404) throw error;
    });
    if (state === "running") notify("Stopping the copy. Items that have already arrived stay.");
    reload();
  }
  const card = (copy) => html`
    <li key=${copy.id}>
      <${copy.state === "running" ? Running : Failure} copy=${copy} />
      <button onClick=${() => remove(copy).catch(notifyError)}>${copy.state === "running" ? "Stop" : "Dismiss"}</button>
    </li>
  `;
  const shown = copies.filter(({ state }) => state !== "done");
  return shown.length > 0 && html`<ul id="copies" aria-label="Copies">${shown.map(card)}</ul>`;
}
