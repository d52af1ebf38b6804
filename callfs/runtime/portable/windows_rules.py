"""The rules of Windows for names, privacy and quoting. They do no I/O, so any system can test them."""

import errno
import re
from collections.abc import Collection

_NAME_PROBLEMS = (
    (r'[\x00-\x1f<>:"/\\|?*]', "Windows does not allow {!r} in a name"),
    (r"[. ]\Z", "Windows would drop the {!r} at the end of the name"),
    (r"\A(CON|PRN|AUX|NUL|CONIN\$|CONOUT\$|(COM|LPT)[0-9¹²³])(?= *(\.|\Z))", "{!r} is a device on Windows"),
)

_ENTRY = re.compile(r"\((\w+);(\w*);(\w*);[^;]*;[^;]*;([\w-]+)")
"""Matches an entry of an access control list in SDDL. The groups are its type, flags, rights and trustee."""
_ALL_USERS = re.compile(r"WD|AU|BU|BG|AN|IU|NU|DU|DG|S-1-2-[01]|S-1-5-113|S-1-5-21-[\d-]+-51[34]")
"""Matches the groups that correspond to the other users of POSIX, such as Everyone, Users and Domain Users."""
_TRUSTED = {"SY", "BA", "CO", "OW"}
"""The system, the administrators, and the two placeholders for an entry's owner."""
_READ_NAMES = {"FA", "FR", "GA", "GR", "CC"}  # CC has the bit of FILE_READ_DATA
_READ_BITS = 0x1 | 0x10000000 | 0x80000000  # FILE_READ_DATA, GENERIC_ALL and GENERIC_READ


def check_name(name: str) -> None:
    """Raise :class:`OSError` unless Windows takes a name for exactly one ordinary entry of a directory."""
    if not name:
        raise OSError(errno.EINVAL, "a name is empty")
    for pattern, problem in _NAME_PROBLEMS:
        if found := re.search(pattern, name, re.IGNORECASE):
            raise OSError(errno.EINVAL, f"{problem.format(found[0])}; rename or exclude it", name)


def substitute_name(name: str) -> str:
    """Return a name that :func:`check_name` accepts. An underscore replaces a character, or follows a device."""
    for pattern, _ in _NAME_PROBLEMS:
        name = re.sub(pattern, lambda found: f"{found[1]}_" if found.groups() else "_", name, flags=re.IGNORECASE)
    return name


def private_acl(user: str, is_directory: bool) -> str:
    """Return the SDDL that admits only a user's SID, the system and the administrators, and inherits nothing."""
    flags = "OICI" if is_directory else ""
    return "D:PAI" + "".join(f"(A;{flags};FA;;;{trustee})" for trustee in (user, "SY", "BA"))


def is_private(sddl: str) -> bool:
    """
    Return whether an entry's own access control list keeps other users from reading it.

    An entry that inherits its readers is not private itself, like a file with mode 0644 in a private directory.
    Otherwise every file in a user's profile would be.
    """
    if "D:" not in sddl or "NO_ACCESS_CONTROL" in sddl:
        return False
    return not any(
        "ID" in _pairs(flags)
        or (kind.endswith("A") and _includes_reading(rights) and _ALL_USERS.fullmatch(trustee))
        for kind, flags, rights, trustee in _ENTRY.findall(sddl)
    )


def own_readers(sddl: str, user: Collection[str]) -> list[str]:
    """
    Return the other trustees that an entry admits by rules of its own, however private its directory is.

    :param user: the trustees that stand for this user.
    """
    readers = {
        trustee
        for kind, flags, rights, trustee in _ENTRY.findall(sddl)
        if kind.endswith("A") and "ID" not in _pairs(flags) and _includes_reading(rights)
    }
    return sorted(readers.difference(_TRUSTED, user))


def denies_reading(sddl: str) -> bool:
    """Return whether a file keeps someone out by a rule that a new file in its place would not inherit."""
    return any(
        kind.endswith("D") and "ID" not in _pairs(flags) and _includes_reading(rights)
        for kind, flags, rights, _ in _ENTRY.findall(sddl)
    )


def _includes_reading(rights: str) -> bool:
    if rights.startswith("0x"):
        return bool(int(rights, 16) & _READ_BITS)
    return not _READ_NAMES.isdisjoint(_pairs(rights))


def _pairs(text: str) -> list[str]:
    return re.findall("..", text)


def quote(text: str) -> str:
    """
    Return text as one word for PowerShell.

    The result also suits ``cmd``, unless it needs an escape. An escape is harmless there, but stays unexpanded.
    """
    if re.fullmatch(r"[\w/:.][\w/:.\\=+-]*", text, re.ASCII):
        return text
    return f'"{"".join(map(_escaped, text))}"'


def _escaped(character: str) -> str:
    if character.isprintable() and character not in '$`%!"\u201c\u201d\u201e':
        return character
    data = character.encode("utf-16-be", "surrogatepass")
    return "".join(f"$([char]0x{unit})" for unit in data.hex(" ", 2).split())
