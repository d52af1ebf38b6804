// The health page: whether the data is safe, and what to do about each finding.

import { get } from "../common/api.js";
import { countText, dateText, sentence } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html, useState } from "../common/preact.js";
import { Badge, Heading, usePolling } from "./widgets.js";

const REFRESH_MS = 60_000;

const VERDICTS = {
  unavailable: ["bad", "No: data is lost or unavailable"],
  at_risk: ["bad", "No: data is at risk"],
  unknown: ["caution", "Unknown: the check is incomplete"],
  no_redundancy: ["caution", "No: one disk failure can lose files"],
  needs_attention: ["caution", "Problems need your attention"],
  content_safe: ["", "The content is safe, but the database is not assessed"],
  safe: ["good", "Yes: your data is safe"],
};
const SEVERITIES = {
  critical: ["bad", "Critical"],
  unknown: ["caution", "Unknown"],
  warning: ["caution", "Warning"],
  info: ["", "Note"],
};

const subjectOf = ({ subject, node }) => (node === null ? sentence(subject) : `${node}: ${subject}`);

// A command ends at punctuation, or at the word with which the sentence continues.
const COMMAND = /\b((?:callfs|systemctl|chattr|mdadm|zpool) .+?)(?=[,;']|\.(?: |$)| (?:again|and|first|for|instead|on|or|regularly|to)\b|$)/;
const withCommands = (text) => text.split(COMMAND).map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));
const NextStep = ({ text }) => text && html`<p><strong>Next step:</strong> ${withCommands(text)}</p>`;

function Verdict({ tone, title, children }) {
  return html`<div class="admin-verdict ${tone}"><h2>${title}</h2>${children}</div>`;
}

function Finding({ finding }) {
  const [tone, name] = SEVERITIES[finding.severity] ?? SEVERITIES.warning;
  return html`
    <li>
      <h3><${Badge} tone=${tone}>${name}<//> ${subjectOf(finding)}</h3>
      <p>${sentence(finding.text)}</p>
      <${NextStep} text=${finding.next_step} />
    </li>
  `;
}

/** Return the tone, the title and the explanation of a status. */
function answerOf({ verdict, summary, backed_up: isBackedUp, needs_action: needsAction }) {
  if (isBackedUp) {
    const [age, ...rest] = summary.split(". ");
    return [needsAction ? "caution" : "good", age, rest.join(". ")];
  }
  // The owner has turned off the check of backups, or they omit the content in S3.
  if (verdict === "no_redundancy" && !needsAction) return ["", "That depends on your backups", summary];
  return [...(VERDICTS[verdict] ?? VERDICTS.unknown), summary];
}

function Summary({ data, error }) {
  if (error) {
    return html`
      <${Verdict} tone="caution" title="Unknown: the check failed">
        <p>${sentence(error.message)}</p>
        <${NextStep} text="run callfs status on a node" />
      <//>
    `;
  }
  if (!data) return html`<${Verdict} tone="" title="Checking all nodes…" />`;
  const [tone, title, explanation] = answerOf(data);
  return html`
    <${Verdict} tone=${tone} title=${title}>
      <p>${explanation} <strong>${data.needs_action ? "Action is needed." : "No action is needed."}</strong></p>
      <p class="hint">
        Checked by ${data.instance_id}, ${dateText(data.checked_at, true)}. Damage counts once a read or the scrubber
        has found it.
      </p>
    <//>
  `;
}

export function Health() {
  // A manual check discards the previous verdict, so that it is not mistaken for the new one.
  const [round, setRound] = useState(0);
  const { data, error, reload } = useLoad((signal) => get("status", signal), [round]);
  usePolling(reload, REFRESH_MS);
  const passed = data?.findings.filter((each) => each.severity === "ok") ?? [];
  const others = data?.findings.filter((each) => each.severity !== "ok") ?? [];
  return html`
    <${Heading} title="Is my data safe?"><button onClick=${() => setRound(round + 1)}>Check again</button><//>
    <div role="status"><${Summary} data=${data} error=${error} /></div>
    ${others.length > 0 && html`
      <ul class="admin-findings" aria-label="Findings">${others.map((each) => html`<${Finding} finding=${each} />`)}</ul>
    `}
    ${passed.length > 0 && html`
      <details>
        <summary>${countText(passed.length, "check")} passed</summary>
        <ul>${passed.map((each) => html`<li>${subjectOf(each)}</li>`)}</ul>
      </details>
    `}
  `;
}
