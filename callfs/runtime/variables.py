"""
Detection of the characters that an environment file leaves around a value.

A shell removes quotes, comments and surrounding spaces. ``docker run --env-file`` and ``set`` on Windows
keep them, and a file that was saved on Windows adds a carriage return.
"""

_QUOTES = ('""', "''", "\u201c\u201d", "\u2018\u2019")


def describe_leftover(text: str) -> str | None:
    """Return what is wrong with the ends of a value, to follow "the value", without revealing the value."""
    if text.rstrip(" \t\n").endswith("\r"):
        return "ends with a carriage return, as in a file with Windows line endings"
    if text.endswith("\n"):
        return "ends with a line break"
    if text != text.rstrip():
        return "ends with a space"
    if text != text.lstrip():
        return "starts with a space"
    if len(text) > 1 and text[0] + text[-1] in _QUOTES:
        return "includes the quotes around it"
    if " # " in text or "\t# " in text:
        return "includes the comment after it"
    return None
