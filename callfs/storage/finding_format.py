"""
The form in which findings are stored and exchanged, also with other releases.

Versions up to 0.5.0 ignore the code and the structured subject, and send neither. Only this module interprets their
texts, which can no longer change. Later releases can send codes and kinds that are unknown here.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec
from msgspec.structs import asdict

from callfs.storage.finding_codes import Code, Kind, Subject
from callfs.storage.findings import Finding, Verdict

_CODES = {each.value: each for each in Code}
_KINDS = {each.value: each for each in Kind}
_NAME_PATTERNS = {Kind.CERTIFICATE: r"\w+\.\w+_file", Kind.RECEIVER: r"notifications\.urls\[.*"}
"""The names of the kinds whose label is only the name."""


class EncodedFinding(msgspec.Struct, frozen=True):
    """The fields of a :class:`Finding`. ``subject`` is the subject's label."""

    subject: str
    text: str = ""
    next_step: str = ""
    verdict: Verdict = Verdict.SAFE
    node: str | None = None
    alarm: str = ""
    is_advisory: bool = False
    details: dict[str, str | None] | None = None
    code: str = ""
    subject_kind: str = ""
    subject_name: str = ""
    variant: str = ""
    recorded_step: str = ""

    @classmethod
    def of(cls, finding: Finding) -> EncodedFinding:
        """Encode a finding."""
        kind, name, label = finding.subject
        return cls(**asdict(finding) | {"subject": label}, subject_kind=kind, subject_name=name)

    def decode(self) -> Finding:
        """Return the finding. An unknown code becomes part of the variant, which preserves the identity."""
        fields = asdict(self)
        fields["code"], fields["subject"] = identify(fields)
        del fields["subject_kind"], fields["subject_name"]
        if self.code and self.code not in _CODES:
            fields["variant"] = f"{self.code}/{self.variant}"
        return Finding(**fields)


def identify(fields: dict[str, Any]) -> tuple[Code, Subject]:
    """Return the code and the subject of an encoded finding, or of one from ``GET /v1/status`` of any release."""
    if fields.get("code"):
        kind = _KINDS.get(fields["subject_kind"], Kind.OTHER)
        subject = Subject(kind, fields["subject_name"] or "", fields["subject"])
        return _CODES.get(fields["code"], Code.UNCLASSIFIED), subject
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
