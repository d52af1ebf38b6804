"""Decodes the findings of stored alarms, including the flat form that formats 3 to 7 wrote."""

import re
from typing import Any

import msgspec

from callfs.storage.finding_codes import Code, Kind, Subject
from callfs.storage.findings import Finding

_NAME_PATTERNS = {Kind.CERTIFICATE: r"\w+\.\w+_file", Kind.RECEIVER: r"notifications\.urls\[.*"}
"""The names of the kinds whose label is only the name."""


def decode_finding(stored: dict[str, Any]) -> Finding:
    """Return the finding whose fields a record holds."""
    label = stored["subject"]
    if isinstance(label, str) and stored.get("code"):
        stored = stored | {"subject": (stored["subject_kind"], stored["subject_name"], label)}
    elif isinstance(label, str):  # versions up to 0.5.0 stored only the label
        stored = stored | {"code": Code.UNCLASSIFIED, "subject": _parse_label(label)}
    return msgspec.convert(stored, Finding)


def _parse_label(label: str) -> Subject:
    for kind in Kind:
        name = f"(?P<name>{_NAME_PATTERNS.get(kind, '.*')})"
        pattern = re.escape(kind.template).replace(r"\{name\}", name).replace(r"\{detail\}", ".*")
        if kind is not Kind.OTHER and (match := re.fullmatch(pattern, label, re.DOTALL)):
            return Subject(kind, match.groupdict().get("name", ""), label)
    return Subject(Kind.OTHER, label, label)
