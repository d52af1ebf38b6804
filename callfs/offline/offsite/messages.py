"""
Interprets what restic writes to stderr.

Its exit status and its last line are the same for damage as for a refused download. Damage therefore needs evidence
of its own: a mismatch or a missing file.
"""

import json
import re
from contextlib import suppress

_MISSING = r"does(n't| not) exist|no such file|(?<![\w:./])404(?![\w.,/])|Not ?Found"
_NO_REPOSITORY = re.compile(
    r"(config file|open repository|Fatal: repository|Stat\(<config).*"
    r"((key|bucket|file|repository|object|blob|container|>) does(n't| not) exist|no such file"
    r"|(?<![\w.])404(?![\w.])|Not ?Found)"
)
_DAMAGE = re.compile(
    rf"{_MISSING}|ciphertext verification failed|(ID|hash|size) does not match|unexpected (pack id|file size)"
    r"|(invalid|wrong) data returned|file is too short|not (be )?found in (the )?(index|repo)|[Uu]nknown blob"
)
_REFUSAL = re.compile(
    r"denied|forbidden|unauthorized|not permitted|signature|access key|cap.exceeded|(?<![\w:./])40[13](?![\w.,/])",
    re.IGNORECASE,
)
_REQUEST = re.compile(r"^(\w+)\(<?(\w+).*\) (?:returned error, retrying after \S+|failed:) (.*)\n", re.MULTILINE)
"""A failed request, with its method, the kind of file, and the cause. A later attempt may have succeeded."""
_SKIPPED = re.compile(r"^ignoring error for \S+ (.*)", re.MULTILINE)
_ATTRIBUTES = re.compile(r"chown|chmod|utimes|xattr|timestamp", re.IGNORECASE)
_SNAPSHOT_FILE = re.compile(r"<snapshot/([0-9a-f]+)>")


def as_text(errors: str) -> str:
    """Replace the JSON object in which a newer restic reports its final error with the message."""
    earlier, _, last = errors.rstrip("\n").rpartition("\n")
    with suppress(ValueError, TypeError, KeyError):
        return f"{earlier}\n{json.loads(last)['message']}\n"
    return errors


def lacks_repository(errors: str) -> bool:
    """Return whether the repository definitely has not been created."""
    return bool(_NO_REPOSITORY.search(errors))


def is_hopeless(errors: str, is_probe: bool) -> bool:
    """
    Return whether to stop a command that is repeating a request, which restic does for up to 15 minutes.

    :param is_probe: whether any failure to open the repository is final.
    """
    refused = set()
    for match in _REQUEST.finditer(errors):
        method, kind, cause = match.groups()
        if kind == "config" and (is_probe or re.search(_MISSING, cause)):
            return True
        if method != "Remove" and _REFUSAL.search(cause):
            request = match[0].partition(") ")[0]
            if request in refused:  # a single refusal can be due to a token that restic then renews
                return True
            refused.add(request)
    return False


def cannot_unlock(errors: str) -> bool:
    """Return whether the storage has refused to delete a lock."""
    requests = _REQUEST.findall(errors)
    return any((method, kind) == ("Remove", "lock") and _REFUSAL.search(cause) for method, kind, cause in requests)


def shows_damage(errors: str) -> bool:
    """Return whether a command has found a mismatch or a missing file in an existing repository."""
    return not lacks_repository(errors) and bool(_damage_in(errors))


def damaged_snapshots(errors: str) -> tuple[str, ...]:
    """Return the start of the ID of each snapshot whose own file a command has found to be damaged."""
    return tuple(start for line in _damage_in(errors) for start in _SNAPSHOT_FILE.findall(line))


def shows_damage_beyond_snapshots(errors: str) -> bool:
    """Return whether a command has found damage in anything but the files of snapshots."""
    return not all(map(_SNAPSHOT_FILE.search, _damage_in(errors)))


def _damage_in(errors: str) -> list[str]:
    results = [line for line in _REQUEST.sub("", errors).splitlines() if not re.search(r"\b(locks?|cache)\b", line)]
    return list(filter(_DAMAGE.search, results))


def skipped_only_damage(errors: str) -> bool:
    """Return whether ``restic restore`` has run to its end, and has written everything that is not damaged."""
    # Restic also fails to set the attributes of each file that it has skipped.
    causes = [each for each in _SKIPPED.findall(errors) if not _ATTRIBUTES.search(each)]
    # Version 0.14 has no message of its own for a truncated file.
    is_damage = all(_DAMAGE.search(each) or "ReadFull: unexpected EOF" in each for each in causes)
    return bool(causes) and is_damage and "Fatal: There were" in errors
