// Preact with htm's tagged templates. Interpolated values are always text, never markup.

import htm from "../vendor/htm.js";
import { useState } from "../vendor/preact-hooks.js";
import { h } from "../vendor/preact.js";

export { render } from "../vendor/preact.js";
export { useEffect, useLayoutEffect, useMemo, useReducer, useRef, useState } from "../vendor/preact-hooks.js";
/** @type {(strings: TemplateStringsArray, ...values: unknown[]) => unknown} */
export const html = htm.bind(h);

let lastId = 0;
/** Return an element ID that is unique in the document. Preact's are unique only within one root, such as a dialog. */
export const useId = () => useState(() => `id-${++lastId}`)[0];
