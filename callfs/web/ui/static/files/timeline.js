// Shows the changes of a device over time, and offers the moments at which damage may have begun.

import { get, urlOf } from "../common/api.js";
import { countText, numberText, sentence } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html, useId, useRef, useState } from "../common/preact.js";

/** @typedef {{at: string, path: string}} Moment */
/** @typedef {{period: number, kind: string, changes: number, first: Moment, last: Moment}} Group */
/** @typedef {{first: string, last: string}} Span the times of two changes, as the server formats them */
/** @typedef {Span & {groups: Group[], changes: number}} Period */

const KINDS = ["created", "overwritten", "deleted", "moved"];
const SECOND = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** @param {Span} span */
const spanText = ({ first, last }) => SECOND.formatRange(new Date(first), new Date(last));

/** @param {{changes: number}[]} items */
const sumOf = (items) => items.reduce((sum, each) => sum + each.changes, 0);

/**
 * Return the time one microsecond earlier. A Date has only milliseconds, in which a device can make several changes.
 * @param {string} time such as 2026-01-31T08:15:00.000000Z
 */
function justBefore(time) {
  const microseconds = Date.parse(`${time.slice(0, 23)}Z`) * 1000 + Number(time.slice(23, 26)) - 1;
  return new Date(Math.floor(microseconds / 1000)).toISOString().replace("Z", `${String(microseconds % 1000).padStart(3, "0")}Z`);
}

/**
 * Return the periods of a span that have changes, oldest first. Each page is added up at once, so the memory is bounded.
 * @param {string} path
 * @param {object} filter
 * @param {Span} span
 * @param {AbortSignal} signal
 * @returns {Promise<Period[]>}
 */
async function loadPeriods(path, filter, span, signal) {
  /** @type {Map<string, Group>} */
  const totals = new Map();
  let cursor;
  do {
    /** @type {{groups: Group[], next_cursor?: string}} */
    const page = await get(urlOf(path, { ...filter, after: justBefore(span.first), until: span.last, cursor }, "timeline"), signal);
    for (const group of page.groups) {
      const name = `${group.period} ${group.kind}`;
      const total = totals.get(name) ?? { ...group, changes: 0 };
      total.changes += group.changes;
      if (group.first.at < total.first.at) total.first = group.first;
      if (group.last.at > total.last.at) total.last = group.last;
      totals.set(name, total);
    }
    cursor = page.next_cursor;
  } while (cursor);
  const all = [...totals.values()].sort((a, b) => a.period - b.period || KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind));
  return [...new Set(all.map((each) => each.period))].map((number) => {
    const groups = all.filter((each) => each.period === number);
    const times = groups.flatMap((each) => [each.first.at, each.last.at]).sort();
    return { groups, changes: sumOf(groups), first: times[0], last: times[times.length - 1] };
  });
}

/**
 * Return the time just before a period's first change to an existing entry, if it has one.
 * Uploads alone offer no time: a rollback takes the files that were created after its time for new, and does not repair them.
 * @param {Period} period
 */
function offerOf({ groups }) {
  const [first] = groups.filter((each) => each.kind !== "created").map((each) => each.first.at).sort();
  return first && justBefore(first);
}

/** @param {{group: Group}} properties */
const Count = ({ group: { kind, changes, first, last } }) => html`
  <li class=${kind}>
    <b>${numberText(changes)} ${kind}:</b> <bdi>${first.path}</bdi>${last.path !== first.path && html`${changes > 2 ? " … " : ", "}<bdi>${last.path}</bdi>`}
  </li>
`;

/** @param {{period: Period, most: number, since?: string, pick: (time: string) => void, zoom: (span: Span) => void}} properties */
function Row({ period, most, since, pick, zoom }) {
  const id = useId();
  const offer = offerOf(period);
  const isPicked = Boolean(offer) && offer === since;
  const hasLaterUploads = period.groups.some((each) => each.kind === "created" && each.last.at > offer);
  return html`
    <li>
      <span id=${id}>${spanText(period)}</span>
      <span class="buttons">
        ${period.first !== period.last && html`<button type="button" aria-describedby=${id} onClick=${() => zoom(period)}>Zoom in</button>`}
        ${offer && html`<button type="button" aria-describedby=${id} aria-pressed=${isPicked} onClick=${() => pick(offer)}>Undo from here</button>`}
      </span>
      <span class="chart" aria-hidden="true">
        ${period.groups.map(({ kind, changes }) => html`<span class=${kind} style=${{ width: `${(100 * changes) / most}%` }} />`)}
      </span>
      <ul>${period.groups.map((group) => html`<${Count} group=${group} />`)}</ul>
      ${isPicked && hasLaterUploads && html`
        <p class="warning" role="alert">This also includes some of the files that were created in this period. If they are good uploads, zoom in and choose a later time.</p>
      `}
    </li>
  `;
}

/**
 * The changes within a span. `pick` receives an exact time, and `since` is the one that it received last.
 * @param {{path: string, filter: object, span: Span, since?: string, pick: (time: string) => void}} properties
 */
export function Timeline({ path, filter, span, since, pick }) {
  // Counting can take long, so the wider views are kept.
  const [views, setViews] = useState([/** @type {{span: Span, periods?: Period[]}} */ ({ span })]);
  const view = views[views.length - 1];
  /** @type {{data?: Period[], error?: Error}} */
  const { data: periods, error } = useLoad(async (/** @type {AbortSignal} */ signal) => (view.periods ??= await loadPeriods(path, filter, view.span, signal)), [view]);
  const heading = useRef();
  /** @param {typeof views} next */
  function show(next) {
    setViews(next);
    heading.current.focus(); // the pressed button disappears
  }
  /** @param {Span} inner */
  const zoom = (inner) => show([...views, { span: inner }]);
  const most = Math.max(1, ...(periods ?? []).map((each) => each.changes));
  let status = "Counting the changes…";
  if (periods) status = `${countText(sumOf(periods), "change")}, ${spanText(view.span)}. The examples can have their later names.`;
  if (error) status = `The changes over time cannot be shown, but you can enter a time. ${sentence(error.message)}`;
  return html`
    <div class="timeline">
      <div class="heading">
        <h3 tabindex="-1" ref=${heading}>Changes over time</h3>
        ${views.length > 1 && html`<button type="button" onClick=${() => show(views.slice(0, -1))}>Zoom out</button>`}
      </div>
      <p class="hint" aria-live="polite">${status}</p>
      ${periods && html`
        <ol aria-label="Periods" tabindex="0">${periods.map((period) => html`<${Row} key=${period.first} ...${{ period, most, since, pick, zoom }} />`)}</ol>
      `}
    </div>
  `;
}
