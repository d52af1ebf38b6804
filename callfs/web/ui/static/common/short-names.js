// Shortens names in the middle, because names from a camera or a scanner differ only at their ends.
// The pages of links use this too, so it imports nothing.
//
// The element keeps its whole text, so its size does not change, and copying, searching and screen readers get the
// whole name. The style sheet paints the attribute `data-short` in its place. Without it, the end is cut off.

const ELLIPSIS = "…";
// The end gets half of the width. In a narrow place, a file name gets more, for its extension and a time of day.
const WANTED_END = "000000.jpg";
const EXTENSION = /\.\w+$/;
const MAX_END_SHARE = 0.7;

const context = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));
// A cut within a grapheme would break an emoji, or take the accent off a letter.
const segmenter = Intl.Segmenter && new Intl.Segmenter();
/** @type {Map<string, number>} The widths of graphemes in the font of `context`. */
const widths = new Map();

/** @param {string} grapheme */
function widthOf(grapheme) {
  const width = widths.get(grapheme) ?? context.measureText(grapheme).width;
  widths.set(grapheme, width);
  return width;
}

/**
 * Remove graphemes from the start of a list while they fit into a width, and return them.
 * @param {string[]} graphemes
 * @param {number} room
 */
function take(graphemes, room) {
  let count = 0;
  for (let used = 0; count < graphemes.length; count++) {
    used += widthOf(graphemes[count]);
    if (used > room) break;
  }
  return graphemes.splice(0, count);
}

/**
 * Return the text to show in an element, or undefined if its own text fits.
 * @param {HTMLElement} element
 */
function shortText(element) {
  if (element.scrollWidth <= element.clientWidth) return undefined;
  const { fontStyle, fontWeight, fontSize, fontFamily } = getComputedStyle(element);
  const previous = context.font;
  context.font = `${fontStyle} ${fontWeight} ${fontSize} ${fontFamily}`;
  if (context.font !== previous) widths.clear();
  const text = element.textContent ?? "";
  const graphemes = Array.from(segmenter.segment(text), ({ segment }) => segment);
  // clientWidth is rounded.
  const room = element.clientWidth - 1 - widthOf(ELLIPSIS);
  const wanted = EXTENSION.test(text) ? widthOf(WANTED_END) + 1 : 0;
  const endRoom = Math.min(Math.max(room / 2, wanted), MAX_END_SHARE * room);
  const end = take(graphemes.reverse(), endRoom).reverse().join("");
  const start = take(graphemes.reverse(), room - context.measureText(end).width);
  // Kerning and joined scripts make a text differ from the sum of its parts.
  while (start.length && context.measureText(start.join("") + end).width > room) start.pop();
  return start.join("") + ELLIPSIS + end;
}

/**
 * Shorten the names in elements for their present widths.
 * @param {HTMLElement[]} elements
 */
export function shorten(elements) {
  if (!segmenter) return;
  for (const element of elements) delete element.dataset.short; // that of an earlier text would count as overflow
  // Measuring all before changing any takes one layout, however many there are.
  const texts = elements.map(shortText);
  elements.forEach((element, index) => {
    if (texts[index]) element.dataset.short = texts[index];
    // A text that is a fraction of a pixel too wide counts as fitting, and must not lose its end to an ellipsis.
    element.style.textOverflow = texts[index] ? "" : "clip";
  });
}

const observer = new ResizeObserver((changes) => shorten(changes.map(({ target }) => /** @type {HTMLElement} */ (target))));

/**
 * Keep the name in an element of the class `short` shortened. Call it again after a change of the text.
 * Return a function that ends this.
 * @param {HTMLElement} element
 */
export function keepShort(element) {
  observer.unobserve(element);
  observer.observe(element);
  return () => observer.unobserve(element);
}
