// Matches names against the text of a search box, by the server's rules in callfs/metadata/name_patterns.py.
//
// A path must contain every word and quoted phrase, regardless of case, accents and order, and its name at least one.
// Text with an unquoted * or ? is a pattern for the whole name.

const ACCENTS = /[\u0300-\u036f\u1ab0-\u1aff\u1dc0-\u1dff\ufe00-\ufe0f\ufe20-\ufe2f\u0591-\u05bd\u05bf\u05c1\u05c2\u05c4\u05c5\u05c7\u064b-\u065f\u0670]/g;
const REPLACEMENTS = {
  ς: "σ", ø: "o", ł: "l", đ: "d", ħ: "h", ŧ: "t", æ: "ae", œ: "oe", "\u2018": "'", "\u2019": "'",
  // These result from wide forms, which must not become syntax.
  "/": "\uff0f", "*": "\uff0a", "?": "\uff1f", "[": "\uff3b", "]": "\uff3d",
};

function baseLetters(text) {
  // JavaScript has no case folding. The detour through capitals has its effect, such as turning ß into ss.
  const folded = text.normalize("NFKD").replace(ACCENTS, "").toLowerCase().toUpperCase().toLowerCase();
  return Array.from(folded, (character) => REPLACEMENTS[character] ?? character).join("").normalize("NFC");
}

const withoutAccents = (text) => text.replace(/[^\0-\x7f]+/g, baseLetters).toLowerCase();
const withoutCase = (text) => text.normalize("NFC").toLowerCase().replaceAll("ς", "σ");
const simplified = (text) => withoutAccents(text).replace(/[\t-\r ]+/g, " ");

/** Split a text at its quotation marks into `{part, isQuoted}`. A lone mark is ignored. */
function partsOf(text) {
  let parts = simplified(text).split(/["\u201c-\u201f\u00ab\u00bb\u300c-\u300f]/);
  // Single marks count only around whole words, because they are also apostrophes.
  if (parts.length === 1) parts = parts[0].split(/(?<![^ ])['\u201a](.+?)'(?![^ ])/s);
  return parts.map((part, index) => ({ part, isQuoted: index % 2 === 1 && index < parts.length - 1 }));
}

function termsIn(text) {
  const terms = partsOf(text).flatMap(({ part, isQuoted }) => part.split(isQuoted ? "/" : /[ /]/));
  return terms.map((term) => term.replace(/^ | $/g, "")).filter(Boolean);
}

const isPattern = (text) => partsOf(text).some(({ part, isQuoted }) => !isQuoted && /[*?]/.test(part));

// The syntax of callfs/patterns.py. Only the server refuses an invalid pattern.
const TOKEN = /\[(?:[!^]|(?![!^]))(?:\]|(?!\]))(?:\[:\w*:\]|\\.|(?!\[:\w*:\])[^\]/\\])*\]|\\.|[^\][*?\\{},]+|./gsu;
const MEMBER = /\[:(\w*):\]|\\?(.)(?:-\\?(.))?/gsu;
const MAX_ALTERNATIVES = 100;
const CLASSES = new Map(Object.entries({
  alnum: "0-9a-z", alpha: "a-z", blank: " \t", cntrl: "\0-\x1f\x7f", digit: "0-9", graph: "!-~", lower: "a-z",
  print: " -~", punct: "!-/:-@[-`{-~", space: "\t-\r ", upper: "a-z", xdigit: "0-9a-f",
}));

/** Return the patterns that the braces of a pattern stand for. */
function alternatives(pattern) {
  const levels = [{ finished: [], current: [""] }];
  for (const token of pattern.match(TOKEN)) {
    if (token === "{") {
      levels.push({ finished: [], current: [""] });
    } else if (token === "," && levels.length > 1) {
      const { finished, current } = levels.pop();
      levels.push({ finished: [...finished, ...current], current: [""] });
    } else {
      let endings = [token];
      if (token === "}" && levels.length > 1) {
        const { finished, current } = levels.pop();
        endings = finished.length ? [...finished, ...current] : current.map((each) => `{${each}}`);
      }
      const level = levels.at(-1);
      level.current = level.current.flatMap((start) => endings.map((end) => start + end));
      if (level.current.length > MAX_ALTERNATIVES) return [];
    }
  }
  return levels.length > 1 ? [] : levels[0].current;
}

/** Return the first and the last character of each range in the members of a set. */
function rangesOf(members, fold) {
  return [...members.matchAll(MEMBER)].flatMap(([, name, low, high]) => {
    if (!low) return rangesOf(CLASSES.get(name) ?? "", fold);
    if (!high) return Array.from(fold(low), (each) => [each, each]);
    return [[[...fold(low)].at(-1) ?? low, [...fold(high)][0] ?? high]];
  });
}

/** Return a predicate for each character that a token matches, or null for a star. */
function characterTests(token, fold) {
  if (token === "*") return [null];
  if (token === "?") return [() => true];
  if (!token.startsWith("[") || token === "[") {
    return Array.from(fold(token.replace(/^\\(?=.)/su, "")), (each) => (character) => character === each);
  }
  const isNegated = "!^".includes(token[1]);
  const ranges = rangesOf(token.slice(isNegated ? 2 : 1, -1), fold).map((ends) => ends.map((each) => each.codePointAt(0)));
  return [(character) => ranges.some(([low, high]) => low <= character.codePointAt(0) && character.codePointAt(0) <= high) !== isNegated];
}

/** Return a predicate on a name. A regular expression would take exponential time for a pattern with many stars. */
function patternMatcher(pattern, fold) {
  const tests = (pattern.match(TOKEN) ?? []).flatMap((token) => characterTests(token, fold));
  return (name) => {
    const characters = [...fold(name)];
    let next = 0;
    let star;
    for (let index = 0; index < characters.length; ) {
      if (tests[next] === null) star = { next: ++next, index };
      else if (tests[next]?.(characters[index])) [next, index] = [next + 1, index + 1];
      else if (star) [next, index] = [star.next, ++star.index];
      else return false;
    }
    return tests.slice(next).every((test) => test === null);
  };
}

/** Return a predicate on a name in a folder. Text without any word matches every name. */
export function pathMatcher(text) {
  if (isPattern(text)) {
    // Folding turns ß into two characters and changes sets. Ignoring accents must not lose those matches.
    const folds = /[?[]/.test(text) ? [withoutAccents, withoutCase] : [withoutAccents];
    const patterns = alternatives(text.trim().normalize("NFC"));
    const matchers = folds.flatMap((fold) => patterns.map((pattern) => patternMatcher(pattern, fold)));
    return (name) => matchers.some((matches) => matches(name));
  }
  const terms = termsIn(text);
  if (!terms.length) return () => true;
  return (name, folder) => {
    const folded = simplified(name);
    const others = terms.filter((term) => !folded.includes(term));
    return others.length < terms.length && others.every((term) => simplified(folder).includes(term));
  };
}

/** Return a predicate on a name alone. */
export function matcher(text) {
  const matches = pathMatcher(text);
  return (name) => matches(name, "");
}

/** Return the query parameters with which /v1/search finds the entries that `pathMatcher` accepts. */
export function searchQuery(text) {
  if (isPattern(text)) return { name: text.trim(), ignore_accents: true };
  return termsIn(text).length ? { query: text } : {};
}
