// Hooks for asynchronous data, window events and shared state.

import { useEffect, useLayoutEffect, useMemo, useReducer, useRef, useState } from "./preact.js";

/** Return a function that renders the component again. */
export const useUpdate = () => useReducer((count) => count + 1, 0)[1];

/**
 * Run `load(signal)` whenever `inputs` change, and return `{data, error, reload}`.
 * `reload` keeps the current data until the new data arrives. A result for earlier inputs is never returned.
 */
export function useLoad(load, inputs = []) {
  const [result, setResult] = useState({ inputs: null });
  const [attempt, reload] = useReducer((count) => count + 1, 0);
  useLayoutEffect(() => {
    const controller = new AbortController();
    const finish = (outcome) => controller.signal.aborted || setResult({ inputs, ...outcome });
    (async () => load(controller.signal))().then((data) => finish({ data }), (error) => finish({ error }));
    return () => controller.abort();
  }, [...inputs, attempt]);
  const isCurrent = result.inputs?.every((each, index) => each === inputs[index]);
  return isCurrent ? { data: result.data, error: result.error, reload } : { reload };
}

/** Listen to an event of `target` while the component exists. */
export function useEvent(name, listener, target = window) {
  const latest = useRef();
  latest.current = listener;
  useLayoutEffect(() => {
    const call = (event) => latest.current(event);
    target.addEventListener(name, call);
    return () => target.removeEventListener(name, call);
  }, [name, target]);
}

/** Return whether a media query matches, and render the component again when that changes. */
export function useMedia(query) {
  const media = useMemo(() => matchMedia(query), [query]);
  useEvent("change", useUpdate(), media);
  return media.matches;
}

/** A value that outlives components. `use` returns it, and renders the calling component again when it changes. */
export class Store extends EventTarget {
  constructor(value) {
    super();
    this.value = value;
  }

  set(value) {
    this.value = value;
    this.dispatchEvent(new Event("change"));
  }

  use() {
    useEvent("change", useUpdate(), this);
    return this.value;
  }
}

/** Set the title of the browser tab. */
export function useTitle(title) {
  useEffect(() => void (document.title = `${title} – CallFS`), [title]);
}
