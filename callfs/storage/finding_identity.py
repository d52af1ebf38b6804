"""
Identifies the findings of any release. ``callfs status`` uses this module without the server's libraries.

Versions up to 0.5.0 send neither the code nor the structured subject. Only this module interprets their texts,
which can no longer change. Later releases can send codes and kinds that are unknown here.
"""

import re
from typing import Any

from callfs.storage.finding_codes import Code, Kind, Subject

CODES = {each.value: each for each in Code}
_KINDS = {each.value: each for each in Kind}
_NAME_PATTERNS = {Kind.CERTIFICATE: r"\w+\.\w+_file", Kind.RECEIVER: r"notifications\.urls\[.*"}
"""The names of the kinds whose label is only the name."""


def identify(fields: dict[str, Any]) -> tuple[Code, Subject]:
    """Return the code and the subject of an encoded finding, or of one from ``GET /v1/status`` of any release."""
    if fields.get("code"):
        kind = _KINDS.get(fields["subject_kind"], Kind.OTHER)
        subject = Subject(kind, fields["subject_name"] or "", fields["subject"])
        return CODES.get(fields["code"], Code.UNCLASSIFIED), subject
    subject = _parse_label(fields["subject"])
    if subject.kind is Kind.REDUNDANCY and fields["text"].startswith("incomplete: "):
        return Code.ASSESSMENT_INCOMPLETE, subject
    return Code.UNCLASSIFIED, subject


def acme_failure(fields: dict[str, Any]) -> tuple[str, str]:
    """Return the error and the remedy of a failed order, given its finding from ``GET /v1/status``."""
    if "error" in (details := fields["details"]):
        return details["error"], details["remedy"]
    return fields["text"].rsplit("; ", 2)[0], fields["next_step"].partition(", then ")[0]


def _parse_label(label: str) -> Subject:
    for kind in Kind:
        name = f"(?P<name>{_NAME_PATTERNS.get(kind, '.*')})"
        pattern = re.escape(kind.template).replace(r"\{name\}", name).replace(r"\{detail\}", ".*")
        if kind is not Kind.OTHER and (match := re.fullmatch(pattern, label, re.DOTALL)):
            return Subject(kind, match.groupdict().get("name", ""), label)
    return Subject(Kind.OTHER, label, label)
