// Undoes the changes of one device, one user or everybody since a time, after a preview.

import { call, get, urlOf } from "../common/api.js";
import { showDialog } from "../common/dialogs.js";
import { countText, dateText, sentence } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { personText } from "../common/people.js";
import { html, useEffect, useRef, useState } from "../common/preact.js";
import { Action, Check, Field, Form, Loaded } from "../common/widgets.js";
import { authorText } from "./device-names.js";
import { markModified, running } from "./operations.js";
import { changesOf, RollbackReport } from "./rollback-report.js";
import { Timeline } from "./timeline.js";

/** @typedef {import("./device-names.js").Device} Device */
/** @typedef {import("./rollback-report.js").Report} Report */
/** @typedef {Device & {changes: number, first_at: string, last_at: string}} Activity */
/** @typedef {{text: string, filter: {user?: string, key?: string}, activities: Activity[]}} Choice */
/** @typedef {{choice: Choice, query: Record<string, unknown> & {to: string}, report: Report}} Plan */

const TITLE = "Undo changes";
const ATTRIBUTES = { class: "wide rollback" };

/**
 * Return who has changed something at or below a path. A device can occur several times.
 * @param {string} path
 * @param {AbortSignal} signal
 */
async function loadActivities(path, signal) {
  /** @type {Activity[]} */
  const activities = [];
  let cursor;
  do {
    const page = await get(urlOf(path, { cursor }, "rollback"), signal);
    activities.push(...page.devices);
    cursor = page.next_cursor;
  } while (cursor);
  return activities;
}

/** @param {Choice} choice */
const countOf = ({ activities }) => activities.reduce((sum, each) => sum + each.changes, 0);

/**
 * Return the choices of whose changes to undo. The busiest device comes first.
 * @param {Activity[]} all
 * @param {{device?: Device, allowsEverybody: boolean}} options `device` is the only choice, if it is given
 * @returns {Choice[]}
 */
function choicesOf(all, { device, allowsEverybody }) {
  /** @param {Device} each */
  const ofDevice = (each) => ({
    text: authorText(each.user, each) + (each.ended ? " (no longer valid)" : ""),
    filter: { key: each.key_id },
    activities: all.filter(({ key_id: id }) => id === each.key_id),
  });
  // Jobs and the visitors of links only borrow a user's name, so a rollback of that user skips them.
  const personal = all.filter((each) => each.kind !== "job" && each.kind !== "link");
  /** @param {string} user */
  const ofUser = (user) => ({ text: `${personText(user)}, from any device`, filter: { user }, activities: personal.filter((each) => each.user === user) });
  if (device) return [ofDevice(device)];
  const devices = new Map(all.filter((each) => each.key_id).map((each) => [each.key_id, each]));
  return [
    ...[...devices.values()].map(ofDevice).sort((a, b) => countOf(b) - countOf(a)),
    ...[...new Set(personal.map((each) => each.user))].filter(Boolean).sort().map(ofUser),
    ...(allowsEverybody ? [{ text: "Everybody", filter: {}, activities: all }] : []),
  ];
}

/**
 * Return the times of the first and the last change, if there is one.
 * @param {Choice} choice
 */
function spanOf(choice) {
  const times = choice.activities.flatMap((each) => [each.first_at, each.last_at]).sort();
  return times.length ? { first: times[0], last: times[times.length - 1] } : null;
}

/**
 * Format a time as the value of a datetime-local field.
 * @param {string} time
 */
function localText(time) {
  const date = new Date(time);
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/**
 * Run a rollback or its dry run to the end. A failure becomes a warning, because the earlier steps have happened.
 * @param {string} path
 * @param {Record<string, unknown>} query
 * @param {(count: number) => void} onProgress
 * @param {AbortSignal} [signal]
 */
async function runRollback(path, query, onProgress, signal) {
  /** @type {Report} */
  const report = { steps: [], warnings: [], reopened: [], newer: 0, newerChanged: 0 };
  let cursor;
  try {
    do {
      const page = await call("POST", urlOf(path, { ...query, cursor }, "rollback"), undefined, signal);
      report.steps.push(...page.steps);
      report.warnings.push(...page.warnings);
      report.reopened.push(...(page.reopened ?? []));
      report.newer += page.newer;
      report.newerChanged += page.newer_changed ?? 0;
      onProgress(report.steps.length);
      cursor = page.next_cursor;
    } while (cursor);
  } catch (error) {
    if (query.dry_run) throw error;
    report.warnings.push(`It stopped before the end, so start it again with the same time. ${sentence(/** @type {Error} */ (error).message)}`);
  }
  return report;
}

/** @param {{report: Report, close: () => void}} properties */
const Result = ({ report, close }) => html`
  <${RollbackReport} report=${report} />
  <p class="buttons"><button class="main" onClick=${() => close()}>Done</button></p>
`;

/** @param {{path: string, choices: Choice[], close: () => void}} properties */
function Rollback({ path, choices, close }) {
  const [choice, setChoice] = useState(choices[0]);
  // The field has only seconds, and is ambiguous when the clocks go back. A time from the timeline is also kept exactly.
  const [since, setSince] = useState(/** @type {{text: string, exact?: string}} */ ({ text: "" }));
  const [plan, setPlan] = useState(/** @type {Plan | null} */ (null));
  const [result, setResult] = useState(/** @type {Report | null} */ (null));
  const [progress, setProgress] = useState("");
  const lifetime = useRef(new AbortController()).current;
  useEffect(() => () => lifetime.abort(), []);
  const isLimited = Boolean(choice.filter.key || choice.filter.user);

  /** @type {(activity: string, query: Record<string, unknown>, signal?: AbortSignal) => Promise<Report>} */
  function run(activity, query, signal) {
    setProgress(`${activity}…`);
    return runRollback(path, query, (count) => setProgress(`${activity}: ${countText(count, "change")} so far…`), signal).finally(() => setProgress(""));
  }
  /** @param {{trashes?: boolean}} values */
  async function preview({ trashes }) {
    const query = { to: since.exact ?? new Date(since.text).toISOString(), ...choice.filter, ...(isLimited ? { trash_new: trashes } : { renames: true }) };
    setPlan({ choice, query, report: await run("Checking", { ...query, dry_run: true }, lifetime.signal) });
  }
  async function undo() {
    const task = { text: "Undoing changes…" };
    running.set([...running.value, task]);
    const report = await run("Undoing", plan.query);
    running.set(running.value.filter((/** @type {object} */ each) => each !== task));
    markModified();
    if (!lifetime.signal.aborted) setResult(report);
    else showDialog(TITLE, (/** @type {() => void} */ done) => html`<${Result} report=${report} close=${done} />`, ATTRIBUTES);
  }

  const status = progress && html`<p class="hint" role="status">${progress}</p>`;
  if (result) return html`<${Result} report=${result} close=${close} />`;
  /** @param {{target: HTMLSelectElement}} event */
  const onChange = ({ target }) => setChoice(choices[target.selectedIndex]);
  /** @param {{target: HTMLInputElement}} event */
  const onInput = ({ target }) => setSince({ text: target.value });
  /** @param {string} exact */
  const pick = (exact) => setSince({ text: localText(exact), exact });
  const span = spanOf(choice);
  // The form is only hidden, so that it keeps its values for another preview.
  return html`
    <${Form} hidden=${Boolean(plan)} label="Preview" cancel=${() => close()} submit=${preview}>
      <p>This applies to ${path === "/" ? "all folders that you can change" : html`<bdi>${path}</bdi> and its subfolders`}.</p>
      <${Field} label="Changes by" options=${choices.map(({ text }, index) => [index, text])} onChange=${onChange} />
      ${span
        ? html`<${Timeline} key=${choices.indexOf(choice)} filter=${choice.filter} since=${since.exact} ...${{ path, span, pick }} />`
        : html`<p class="hint">The history has no such changes.</p>`}
      <${Field} label="Since" type="datetime-local" step="1" required value=${since.text} onInput=${onInput} hint="Choose “Undo from here” where the damage began, or enter a time shortly before it. Earlier changes stay." />
      ${isLimited && html`<${Check} name="trashes" label="Also move its new files to the trash, unless somebody else has changed them" />`}
      ${status}
    <//>
    ${plan && html`<${Preview} plan=${plan} status=${status} undo=${undo} back=${() => progress || setPlan(null)} />`}
  `;
}

/** @param {{plan: Plan, status: unknown, undo: () => Promise<void>, back: () => void}} properties */
function Preview({ plan: { choice, query, report }, status, undo, back }) {
  const mayContinue = query.key && choice.activities.some((each) => each.kind === "key" && each.label !== undefined && !each.ended);
  return html`
    <p>Changes by <bdi>${choice.text}</bdi> since ${dateText(query.to, true)}.</p>
    <${RollbackReport} report=${report} isPreview />
    ${mayContinue && html`<p class="warning">This key still works. Stop the device or revoke its key first, or it can repeat its changes.</p>`}
    ${status}
    <p class="buttons">
      <button aria-disabled=${Boolean(status)} onClick=${back}>Back</button>
      ${changesOf(report).length > 0 && html`<${Action} class="main" run=${undo}>Undo changes<//>`}
    </p>
  `;
}

/** @param {{path: string, device?: Device, allowsEverybody: boolean, close: () => void}} properties */
function Content({ path, close, ...options }) {
  const result = useLoad(async (/** @type {AbortSignal} */ signal) => choicesOf(await loadActivities(path, signal), options));
  /** @param {Choice[]} choices */
  const view = (choices) => (choices.length ? html`<${Rollback} ...${{ path, choices, close }} />` : html`<p>The history has no changes that you can undo.</p>`);
  return html`<${Loaded} result=${result}>${view}<//>`;
}

/**
 * Offer to undo changes at and below a path. The root stands for everything that the user can change.
 * @param {string} path
 * @param {Device} [device] the device whose changes to undo. By default, the user chooses.
 */
export function undoChanges(path, device) {
  const content = (/** @type {() => void} */ close) => html`<${Content} ...${{ path, device, close }} allowsEverybody=${path !== "/"} />`;
  return showDialog(TITLE, content, ATTRIBUTES);
}
