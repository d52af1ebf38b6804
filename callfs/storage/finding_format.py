"""
The form in which findings are stored and exchanged, also with other releases.

Versions up to 0.5.0 ignore the code and the structured subject, and send neither.
"""

import msgspec
from msgspec.structs import asdict

from callfs.storage.finding_identity import CODES, identify
from callfs.storage.findings import Finding, Verdict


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
        if self.code and self.code not in CODES:
            fields["variant"] = f"{self.code}/{self.variant}"
        return Finding(**fields)
