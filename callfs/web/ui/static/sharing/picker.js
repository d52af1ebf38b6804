// A text field that suggests users and groups.

import { get, urlOf } from "../common/api.js";
import { useLoad } from "../common/hooks.js";
import { Icon } from "../common/icons.js";
import { noteDisplayNames, personText } from "../common/people.js";
import { html, useId, useLayoutEffect, useState } from "../common/preact.js";
import { VERBATIM } from "../common/widgets.js";
import { matcher } from "../common/words.js";

const MAX_SUGGESTIONS = 8;
const POSSIBLE_NAME = /^[\w.@-]+$|^oidc:/;

/** Return `{users, groups}`, the names that the server suggests for a grant on a folder. */
export function useSubjects(path) {
  const { data } = useLoad(async (signal) => {
    const subjects = await get(urlOf(path, {}, "subjects"), signal);
    noteDisplayNames(subjects.display_names ?? {});
    return subjects;
  }, [path]);
  return data ?? { users: [], groups: [] };
}

const listOf = ({ users, groups }) => [...groups.map((name) => ({ kind: "group", name })), ...users.map((name) => ({ kind: "user", name }))];
const textOf = ({ kind, name }) => (kind === "user" ? personText(name) : name);

/** Return the subjects that match a text. Not everybody is suggested, so the text itself is offered too. */
function suggest(subjects, text) {
  const matches = matcher(text);
  const found = listOf(subjects).filter((each) => matches(each.name) || matches(textOf(each)));
  // The first exact match is the subject that the text stands for unless another is chosen.
  // Users choose their display names, so those must not push a user name down.
  function rank({ kind, name }) {
    if (name === text) return kind === "user" ? 0 : 1;
    return matches(name) ? 2 : 3;
  }
  found.sort((a, b) => rank(a) - rank(b));
  const typed = !POSSIBLE_NAME.test(text) || found[0]?.name === text ? [] : ["user", "group"].map((kind) => ({ kind, name: text, isTyped: true }));
  return [...found.slice(0, MAX_SUGGESTIONS), ...typed];
}

/**
 * Return the `{kind, name}` that the picker's value stands for. Another letter case counts if only one name has it.
 * A display name never does, because anybody can choose any. `lookUp(name)` resolves to the subjects with such a name.
 */
export async function resolveSubject(value, offered, lookUp) {
  const name = value.name.trim();
  const named = (subjects, test) => listOf(subjects).filter((each) => test(each.name) && each.kind === (value.kind ?? each.kind));
  const exact = (subjects) => named(subjects, (each) => each === name).at(-1);
  if (exact(offered)) return exact(offered);
  const found = await lookUp(name);
  if (exact(found)) return exact(found);
  const similar = named(found, (each) => each.toLowerCase() === name.toLowerCase());
  if (similar.length > 1) throw new Error(`Several names match: ${similar.map((each) => `the ${each.kind} ${each.name}`).join(", ")}. Enter one of them exactly.`);
  return similar[0] ?? { kind: value.kind ?? "user", name };
}

/**
 * A combo box. `value` is `{name}` while the user types, and `{name, kind}` once they have chosen.
 * `kind` is "user" or "group".
 */
export function SubjectPicker({ label, subjects, value, onChange }) {
  const id = useId();
  const [isOpen, setOpen] = useState(false);
  const [active, setActive] = useState(-1);
  const options = suggest(subjects, value.name.trim());
  const isExpanded = isOpen && options.length > 0;
  useLayoutEffect(() => void (isExpanded && document.getElementById(`${id}-list`).scrollIntoView({ block: "nearest" })), [isExpanded]);
  function choose({ kind, name }) {
    onChange({ kind, name });
    setActive(-1);
    setOpen(false);
  }
  function onInput({ target }) {
    onChange({ name: target.value });
    setActive(-1);
    setOpen(true);
  }
  function onKeyDown(event) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) {
      setOpen(true);
      setActive(Math.min(Math.max(active + step, 0), options.length - 1));
    } else if (event.key === "Enter" && isExpanded && options[active]) choose(options[active]);
    else if (event.key === "Escape" && isExpanded) setOpen(false);
    else return void (event.key === "Enter" && setOpen(false));
    event.preventDefault();
  }
  const option = (each, index) => html`
    <li id="${id}-${index}" role="option" aria-selected=${index === active} onClick=${() => choose(each)}>
      <${Icon} name=${each.kind === "group" ? "people" : "user"} />
      ${each.isTyped ? html`<span class="hint">The ${each.kind} “<bdi>${each.name}</bdi>”</span>` : html`<bdi>${textOf(each)}</bdi>${each.kind === "group" && html` <small class="hint">group</small>`}`}
    </li>
  `;
  // Pressing on a suggestion must not take the focus from the field, which would close the list before the click.
  return html`
    <div class="field picker">
      <label for=${id}>${label}</label>
      <input
        id=${id} role="combobox" aria-autocomplete="list" aria-expanded=${isExpanded} aria-controls="${id}-list"
        aria-activedescendant=${isExpanded && options[active] ? `${id}-${active}` : undefined} value=${value.name} required
        placeholder="Name" autocomplete="off" ...${VERBATIM}
        onInput=${onInput} onKeyDown=${onKeyDown} onClick=${() => setOpen(true)} onBlur=${() => setOpen(false)}
      />
      ${value.kind === "group" && html`<small class="hint">Everyone in this group</small>`}
      ${value.kind === "user" && textOf(value) !== value.name && html`<small class="hint">${textOf(value)}</small>`}
      <ul id="${id}-list" role="listbox" aria-label="Suggestions" hidden=${!isExpanded} onMouseDown=${(event) => event.preventDefault()}>
        ${isExpanded && options.map(option)}
      </ul>
    </div>
  `;
}
