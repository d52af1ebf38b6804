// Shows what a rollback would do or has done.

import { countText, numberText, sentence } from "../common/format.js";
import { html, useLayoutEffect, useRef } from "../common/preact.js";
import { Table } from "../common/widgets.js";

/** @typedef {{path: string, problem: string | null, moved?: boolean, trashed?: boolean, kept?: string, displaced_to?: string}} Step */
/** @typedef {{steps: Step[], warnings: string[], reopened: {description: string}[], newer: number, newerChanged: number}} Report */

/** @param {Step} step */
const kindOf = (step) => ["problem", "kept", "trashed", "moved"].find((kind) => step[/** @type {keyof Step} */ (kind)]) ?? "restored";

/** The headings in a preview and in a result, by the kind of step. */
const GROUPS = {
  problem: ["Cannot be undone", "Not undone"],
  kept: ["Other changes that stay", "Other changes that stay"],
  restored: ["To restore", "Restored"],
  moved: ["To move back", "Moved back"],
  trashed: ["To move to the trash", "Moved to the trash"],
};

/** @param {Report} report */
export const changesOf = ({ steps }) => steps.filter((step) => !step.problem && !step.kept);

/** @param {Report} report */
const isComplete = ({ steps, warnings }) => !warnings.length && steps.every((step) => !step.problem);

/** @param {Step} step */
function cellOf({ path, problem, kept, displaced_to: displaced }) {
  const remark = problem ?? kept ?? (displaced && `the item in its way becomes ${displaced}`);
  return html`<bdi>${path}</bdi>${remark && html`<small>${remark}</small>`}`;
}

/**
 * @param {Report} report
 * @param {boolean} isPreview
 */
function verdictOf(report, isPreview) {
  const count = changesOf(report).length;
  if (!isComplete(report)) return isPreview ? "Not everything can be undone." : "Not everything was undone.";
  if (!count) return "There is nothing to undo.";
  return isPreview ? `This undoes ${countText(count, "change")}. Replaced content stays in the history.` : `Undid ${countText(count, "change")}.`;
}

/** @param {{report: Report, isPreview?: boolean}} properties */
export function RollbackReport({ report, isPreview = false }) {
  const verdict = useRef();
  // The button that had the focus is gone.
  useLayoutEffect(() => verdict.current.focus(), []);
  /** @param {[string, string[]]} entry */
  function group([kind, headings]) {
    const [steps, heading] = [report.steps.filter((step) => kindOf(step) === kind), headings[isPreview ? 0 : 1]];
    return steps.length > 0 && html`
      <details open=${kind === "problem" || kind === "kept"}>
        <summary>${heading}: ${numberText(steps.length)}</summary>
        <${Table} label=${heading} columns=${[["Path", cellOf]]} rows=${steps} keyOf=${(/** @type {Step} */ step) => step} />
      </details>
    `;
  }
  return html`
    <p ref=${verdict} tabindex="-1" class=${isComplete(report) ? "verdict" : "verdict problem"}>${verdictOf(report, isPreview)}</p>
    ${report.warnings.map((text) => html`<p class="warning">${sentence(text)}</p>`)}
    ${report.newerChanged > 0 && html`
      <p class="warning">
        These changes created ${countText(report.newerChanged, "file")} and later overwrote or deleted the content.
        To restore it, choose a later time, shortly before the damage.
      </p>
    `}
    ${Object.entries(GROUPS).map(group)}
    ${report.reopened.map((way) => html`<p class="warning">This ${isPreview ? "reopens" : "has reopened"} ${way.description}.</p>`)}
    ${report.newer > 0 && html`<p class="hint">${countText(report.newer, "newer file stays", "newer files stay")} in place.</p>`}
  `;
}
