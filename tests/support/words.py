"""Searches by name with their matches, which the metadata stores and the web UI must agree on."""

import unicodedata

# ruff: noqa: RUF001 -- the names are meant to be in other scripts

_MAC = unicodedata.normalize("NFD", "Résumé (Mac).pdf")
_KOREAN = unicodedata.normalize("NFD", "한국.txt")
_SCHOOL = unicodedata.normalize("NFD", "がっこう")

WORDS = {
    "resume": {"Résumé.pdf", _MAC},
    unicodedata.normalize("NFD", "mac RÉSUMÉ"): {_MAC},
    "2024 tax": {"tax return 2024", "ＴＡＸ／２０２４"},
    " tax\u30002023/return ": {"Tax return 2023"},
    "tax 2025": set(),
    "ΚΟΣΜΟΣ": {"ΚΟΣΜΟΣ.txt", "κόσμος"},
    "κοσ": {"ΚΟΣΜΟΣ.txt", "κόσμος"},
    "strasse": {"Straße", "STRASSE"},
    "ẞ": {"Straße", "STRASSE"},
    "istanbul": {"İstanbul"},
    "İŞIK": {"ışık"},
    "lodz": {"Łódź"},
    "елка": {"Ёлка"},
    "mom's": {"Mom’s"},
    "写真 東京": {"東京の写真"},
    "한국": {_KOREAN},
    "하": set(),
    "がっ": {_SCHOOL},
    "かっ": {"かっこう"},
    "ガイド": {"ｶﾞｲﾄﾞ"},
    "שלום": {"שָׁלוֹם"},
    "كتب": {"كَتَبَ"},
    "कल": {"कल"},
    "कुल": {"कुल"},
    "ป่า": {"ป่า"},
    "ปา": {"ปา"},
    "[x] 100%": {"100%_[x]"},
    "(mac).": {_MAC},
    "？": {"why？"},
}
PATTERNS = {
    "*ΚΟΣΜΟΣ*": {"ΚΟΣΜΟΣ.txt", "κόσμος"},
    " resume*.PDF ": {"Résumé.pdf", _MAC},
    "stra?e": {"Straße"},
    "tax*202[!4]": {"Tax return 2023"},
    "*n 202[0-9]": {"Tax return 2023", "tax return 2024"},
    "*[[]x]": {"100%_[x]"},
    r"*\[x\]": {"100%_[x]"},
    "{tax*3,stra{ß,x}e}": {"Tax return 2023", "Straße", "STRASSE"},
    "[[:upper:]]ax*[^[:alpha:]4]": {"Tax return 2023"},
    "*？": {"why？"},
    "*a" * 30 + "*b": set(),
}
_RETURN, _PHRASE, _REVERSED = "Taxes/2024/return.pdf", "Taxes/Tax  return.pdf", "Taxes/return of tax.pdf"
_BEACH = unicodedata.normalize("NFD", "Été à Nice/Zoë's 12\" boat?.jpg")
FILES = (_RETURN, _PHRASE, _REVERSED, _BEACH, "Taxes/2024/bill.pdf")
QUERIES = {
    "2024 return": {_RETURN},
    "RETURN taxes/2024": {"Taxes/2024/return.pdf"},
    "taxes 2024": {"Taxes/2024"},
    "tax return": {_RETURN, _PHRASE, _REVERSED},
    **{
        f"{left}tax RETURN{right}": {_PHRASE}
        for left, right in ('""', "“”", "„“", "””", "＂＂", "「」", "''", "‘’")
    },
    "«\u00a0tax return\u00a0» pdf": {_PHRASE},
    '"return tax"': set(),
    '"2024 return"': set(),
    '"2024/return.pdf"': {_RETURN},
    '"return 2024': {_RETURN},
    '"" return 2024”': {_RETURN},
    '"ÉTÉ a nice" zoe’s 12"': {_BEACH},
    '"boat?"': {_BEACH},
}
"""The matches among ``FILES`` and their directories."""
NAMES = sorted({"a" * 200}.union(*WORDS.values(), *PATTERNS.values()))
