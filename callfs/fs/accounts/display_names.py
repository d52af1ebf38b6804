"""Display names: labels for people. They are not unique, and never identify a user in a request."""

import re
import unicodedata

from msgspec.structs import replace

from callfs.errors import BadRequest
from callfs.fs.accounts.writer import Change, commit, read_account
from callfs.fs.context import FileContext

MAX_LENGTH = 64

_REFUSED_CATEGORIES = {"Cc", "Cf", "Cs", "Zl", "Zp"}
_JOINERS = "\u200c\u200d"
"""The format characters that Persian, Indic scripts and emoji need."""
_BLANKS = "\u115f\u1160\u2800\u3164\uffa0"
"""Letters and symbols that look like spaces, and could push the user name out of view."""
_MAX_STACKED_MARKS = 8
"""A taller stack of combining marks would cover the lines around it."""


class DisplayNames:
    """The validation and the change of display names. The caller checks permissions."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    def parse(self, text: str) -> str:
        """
        Return the form of a display name to store. An empty one stands for none.

        :raises BadRequest: the name is too long or has unsuitable characters.
        """
        for character in text:
            is_refused = unicodedata.category(character) in _REFUSED_CATEGORIES or character in _BLANKS
            if is_refused and character not in _JOINERS:
                raise BadRequest(
                    f"a display name cannot contain control or invisible characters; remove U+{ord(character):04X}"
                )
        # Normalization takes quadratic time in a run of marks, so they are checked first.
        kinds = "".join(unicodedata.category(each)[0] for each in text.strip() if each not in _JOINERS)
        if "M" * (_MAX_STACKED_MARKS + 1) in kinds:
            raise BadRequest(f"a display name can have at most {_MAX_STACKED_MARKS} accents on one letter")
        name = " ".join(unicodedata.normalize("NFC", text).split())
        if not name:
            return ""
        if len(name) > MAX_LENGTH or not re.search("[LNS]", kinds):
            raise BadRequest(
                f"a display name must have a letter, digit or symbol, and at most {MAX_LENGTH} characters"
            )
        # Joiners and some marks are invisible, so words of them would keep a run of spaces from collapsing.
        if any(all(map(_is_modifier, word)) for word in name.split()):
            raise BadRequest("a display name cannot contain a word of only accents or joiners; remove it")
        return name

    async def set(self, user: str, text: str) -> str:
        """Set or remove a user's display name, and return it as stored. Raises the errors of :meth:`parse`."""
        name = self.parse(text)

        async def plan() -> Change[str]:
            account = await read_account(self._context, user)
            return Change(name, tuple(account.replace(replace(account.user, display_name=name))), invalidates=False)

        return await commit(self._context, plan)


def _is_modifier(character: str) -> bool:
    return character in _JOINERS or unicodedata.category(character).startswith("M")
