// Buttons, form fields and tables.

import { sentence } from "./format.js";
import { Icon } from "./icons.js";
import { html, useEffect, useId, useRef, useState } from "./preact.js";

/** Show an error, if there is one. */
export const Problem = ({ error }) => error && html`<p class="problem" role="alert">${sentence(error.message)}</p>`;

/** Render `children(data)` once the result of `useLoad` has data. */
export function Loaded({ result: { data, error }, children }) {
  if (error) return html`<${Problem} error=${error} />`;
  return data === undefined ? html`<p class="hint">Loading…</p>` : children(data);
}

/** Stands in for a list without items. Its content says what to do next. */
export const Empty = ({ icon, title, children }) => html`
  <div class="empty"><${Icon} name=${icon} /><h2>${title}</h2><p class="hint">${children}</p></div>
`;

/** Return `[run, isBusy, error, clearError]` for an asynchronous job. Calls are ignored while it runs. */
export function useJob(job) {
  const [state, setState] = useState({});
  const isRunning = useRef(false);
  async function run(...values) {
    if (isRunning.current) return;
    isRunning.current = true;
    setState({ isBusy: true });
    try {
      await job(...values);
      setState({});
    } catch (error) {
      setState({ error });
    } finally {
      isRunning.current = false;
    }
  }
  return [run, Boolean(state.isBusy), state.error, () => setState(({ isBusy }) => ({ isBusy }))];
}

/** A button that runs the asynchronous `run`, and shows its error beside itself. */
export function Action({ run, children, ...attributes }) {
  const [start, isBusy, error] = useJob(run);
  // aria-disabled keeps the focus on the button, unlike disabled.
  return html`
    <button type="button" aria-disabled=${isBusy} onClick=${() => start()} ...${attributes}>${children}</button>
    <${Problem} error=${error} />
  `;
}

/** A button with an icon. Its label is hidden if its class is "compact". */
export const Tool = ({ icon, label, class: name = "", ...attributes }) => html`
  <button type="button" class="tool ${name}" title=${label} ...${attributes}>
    <${Icon} name=${icon} /><span>${label}</span>
  </button>
`;

/**
 * A form that calls the asynchronous `submit(values, form)`, and shows its error above the buttons.
 * `values` has the named fields. A checkbox is a boolean, and any other field is a string.
 */
export function Form({ submit, label, danger = false, cancel, children, ...attributes }) {
  const [start, isBusy, error, clearError] = useJob(submit);
  function onSubmit(event) {
    event.preventDefault();
    const fields = [...event.target.elements].filter((field) => field.name);
    const values = fields.map((field) => [field.name, field.type === "checkbox" ? field.checked : field.value]);
    start(Object.fromEntries(values), event.target);
  }
  // An attempt that the browser refuses is not submitted, and would leave the error of the previous one in view.
  return html`
    <form onSubmit=${onSubmit} onInvalidCapture=${clearError} ...${attributes}>
      ${children}
      <${Problem} error=${error} />
      <p class="buttons">
        ${cancel && html`<button type="button" onClick=${cancel}>Cancel</button>`}
        <button class=${danger ? "danger" : "main"} aria-disabled=${isBusy}>${label}</button>
      </p>
    </form>
  `;
}

/**
 * The attributes that keep a phone from changing what is typed.
 * Preact would assign a lowercase `autocorrect` to the boolean property, for which "off" is true.
 */
export const VERBATIM = { spellcheck: false, autocapitalize: "none", autoCorrect: "off" };

/** A labelled input. `initial` is its first value. With `options`, a list of `[value, text]`, it is a select. */
export function Field({ label, hint, options, initial, ...attributes }) {
  const id = useId();
  const shared = { id, "aria-describedby": hint && `${id}-hint`, ...attributes };
  const option = ([value, text]) => html`<option value=${value} defaultSelected=${value === initial}>${text}</option>`;
  return html`
    <div class="field">
      <label for=${shared.id}>${label}</label>
      ${options
        ? html`<select ...${shared}>${options.map(option)}</select>`
        : html`<input defaultValue=${initial} ...${VERBATIM} ...${shared} />`}
      ${hint && html`<small class="hint" id="${id}-hint">${hint}</small>`}
    </div>
  `;
}

export const Check = ({ label, initial, ...attributes }) => html`
  <label class="check"><input type="checkbox" defaultChecked=${initial} ...${attributes} /> ${label}</label>
`;

/** Text that is ready to copy, such as a link or a secret. */
export function Copyable({ label, text, copiesAtOnce = false }) {
  const field = useRef();
  const [isCopied, setCopied] = useState(false);
  const id = useId();
  async function copy() {
    field.current.select();
    // The clipboard API is available only over HTTPS.
    if (navigator.clipboard) await navigator.clipboard.writeText(text);
    else if (!document.execCommand("copy")) throw new Error("The browser refused to copy. Copy the selected text manually.");
    setCopied(true);
  }
  // A browser may refuse this without a recent click. The button then still says "Copy".
  useEffect(() => void (copiesAtOnce && copy().catch(() => {})), []);
  const rows = text.split("\n").length;
  const shared = { id, ref: field, value: text, readOnly: true, onFocus: ({ target }) => target.select() };
  return html`
    <div class="field copyable">
      <label for=${id}>${label}</label>
      ${rows > 1 ? html`<textarea rows=${rows} wrap="off" ...${shared} />` : html`<input ...${shared} />`}
      <${Action} run=${copy} aria-describedby=${id}>${isCopied ? "Copied" : "Copy"}<//>
    </div>
  `;
}

const ROWS_PER_PAGE = 200;

/**
 * A table that becomes a list of cards on narrow screens, and shows long lists in steps.
 * `columns` are `[heading, row => content]`. A column without a heading holds buttons. `keyOf` identifies a row.
 */
export function Table({ label, columns, rows, keyOf, empty }) {
  const [shown, setShown] = useState(ROWS_PER_PAGE);
  if (!rows.length) return typeof empty === "string" ? html`<p class="hint">${empty}</p>` : empty;
  const heading = ([text]) => html`<th scope="col">${text || html`<span class="invisible">Actions</span>`}</th>`;
  const cells = (row) =>
    columns.map(([text, cell]) =>
      text ? html`<td data-label=${text}>${cell(row)}</td>` : html`<td><div class="buttons">${cell(row)}</div></td>`,
    );
  return html`
    <table class="data" aria-label=${label}>
      <thead><tr>${columns.map(heading)}</tr></thead>
      <tbody>${rows.slice(0, shown).map((row) => html`<tr key=${keyOf(row)}>${cells(row)}</tr>`)}</tbody>
    </table>
    ${rows.length > shown && html`<p><button onClick=${() => setShown(shown + ROWS_PER_PAGE)}>Show more</button></p>`}
  `;
}

/** A bar that shows how much of a limit is used. */
export const Meter = ({ label, used, limit }) => html`
  <meter aria-label=${label} value=${used} max=${limit || 1} low=${0.8 * limit} high=${0.95 * limit} optimum="0" />
`;
