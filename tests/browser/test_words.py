"""The browser and the server match names by the same rule."""

import json
import random
import sys
import unicodedata
from urllib.parse import quote

from callfs.metadata.name_patterns import NamePattern, PathQuery, terms_in, words_in
from callfs.patterns import is_valid
from tests.support import words

BOTH = """async ([texts, names, folder]) => {
  const { matcher, searchQuery } = await import("./page/common/words.js");
  const { get, urlOf } = await import(new URL("common/api.js", document.querySelector("script[src]").src));
  const namesOf = (page) => page.items.map((item) => item.name);
  const search = (text) => get(urlOf(folder, searchQuery(text), "search")).then(namesOf);
  const results = [];
  for (const text of texts) results.push([names.filter(matcher(text)), folder && (await search(text))]);
  return JSON.stringify(results); // Playwright transfers one string much faster than many
}"""
ALPHABET = "aAbsSßẞiIİ\u0131éÉeΣ\u03c3ςάøæﬁǅかが\u3099ｶﾞ한ᄒ\u1161😀\u0301\u0345\uff0f\uff0a\uff41\u00a0 .-!^[]\\"


def test_examples(page, alice):
    page.reload()  # the script imports the served modules, which must be signed in
    page.wait_for_selector("#menu")
    home = "/_"  # a random name could contain one of the words
    for name in words.NAMES:
        assert alice.request("PUT", f"/v1/files{home}/{quote(name)}", b"").status == 201
    cases = words.WORDS | words.PATTERNS | {" \u0301": set(words.NAMES)}
    results = json.loads(page.evaluate(BOTH, [list(cases), words.NAMES, home]))
    for (text, expected), (in_browser, on_server) in zip(cases.items(), results, strict=True):
        assert set(in_browser) == set(on_server) == expected, text


def test_paths_and_phrases(page):
    select = """async ([texts, paths]) => {
      const { pathMatcher } = await import("./page/common/words.js");
      return texts.map((text) => paths.filter(([folder, , name]) => pathMatcher(text)(name, folder)));
    }"""
    paths = [list(each.rpartition("/")) for each in (*words.FILES, "Taxes/2024")]
    results = page.evaluate(select, [list(words.QUERIES), paths])
    assert [set(map("".join, found)) for found in results] == list(words.QUERIES.values())


def test_random_names(page):
    rng = random.Random(53)

    def text(length, alphabet=ALPHABET):
        return "".join(rng.choices(alphabet, k=rng.randint(1, length)))

    names = [text(8) for _ in range(300)]
    texts = [text(3) for _ in range(300)] + [text(7, "as  \"'\u201c/") for _ in range(200)]
    texts += [f"*{text(3, ALPHABET + '??**')}{rng.choice('*?')}" for _ in range(300)]
    texts += [f"*[{rng.choice(('', '!'))}{text(4, 'abséß--]^')}]*" for _ in range(200)]
    texts += [f"*{{{text(2, 'abs?')},{text(2, 'éß*')}}}*" for _ in range(100)]
    texts = [each for each in texts if "*" not in each or is_valid(each)]  # the server refuses the others
    results = json.loads(page.evaluate(BOTH, [texts, names, None]))
    assert sum(0 < len(found) < len(names) for found, _ in results) > len(texts) / 2
    for each, (found, _) in zip(texts, results, strict=True):
        if "*" not in each:
            selected = [names[index] for index in PathQuery(each).select("", "/".join(names))]
            assert found == (selected if terms_in(each) else names), each
            continue
        rule = NamePattern(each, ignore_accents=True)
        assert found == [name for name in names if rule.matches(name)], each
        assert found == [names[index] for index in rule.select(["/".join(names)])], each


def test_every_character_equals_its_folded_form(page):
    characters = (chr(code) for code in range(0x80, sys.maxunicode + 1))
    assigned = [each for each in characters if unicodedata.category(each) not in ("Cn", "Co", "Cs")]
    pairs = [(each, folded) for each in assigned if (folded := " ".join(words_in(each))) != each]
    differing = """async (lines) => {
      const { matcher } = await import("./page/common/words.js");
      const pairs = lines.split("\\n").map((line) => line.split("\\t"));
      return pairs.filter(([a, b]) => !matcher(a)(b) || !matcher(b)(a));
    }"""
    assert page.evaluate(differing, "\n".join(map("\t".join, pairs))) == []
