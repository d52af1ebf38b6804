// The banner that tells administrators that the status needs action.

import { get } from "../common/api.js";
import { useEvent, useLoad } from "../common/hooks.js";
import { html, useEffect } from "../common/preact.js";

const REFRESH_MS = 60_000;

export function StatusBanner() {
  const { data, reload } = useLoad((/** @type {AbortSignal} */ signal) => get("status?cached=true", signal));
  const refresh = () => document.hidden || reload();
  useEvent("visibilitychange", refresh);
  useEffect(() => {
    const timer = setInterval(refresh, REFRESH_MS);
    return () => clearInterval(timer);
  }, []);
  // The other pages say so themselves if the server does not respond.
  /** @type {{needs_action: boolean, severity: string, subject: string, text: string}[]} */
  const findings = data?.findings ?? [];
  const [worst, ...others] = findings.filter((each) => each.needs_action);
  if (!worst) return null;
  return html`
    <aside id="status-banner" data-severity=${worst.severity} aria-label="Server status">
      <p><strong>The server needs action.</strong> <bdi>${worst.subject}: ${worst.text}</bdi></p>
      <a href="#admin">${others.length ? `${others.length + 1} problems` : "Next step"}</a>
    </aside>
  `;
}
