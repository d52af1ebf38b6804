"""
Detection of the characters that an environment file leaves around a value.

A shell removes quotes, comments and surrounding spaces. ``docker run --env-file`` and ``set`` on Windows
keep them, and a file that was saved on Windows adds a carriage return.
"""

_QUOTES = ('""', "''", "\u201c\u201d", "\u2018\u2019")


def describe_leftover(text: str, is_path: bool = False) -> str | None:
    """
    Return what is wrong with the ends of a value, to follow "the value", without revealing the value.

    :param is_path: whether a comment needs no space after its ``#``. A password may well contain `` #``.
    """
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
    marker = "#" if is_path else "# "
    if f" {marker}" in text or f"\t{marker}" in text:
        return "includes the comment after it"
    return None
