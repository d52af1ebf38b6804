"""
Vacancies: the names from which a user has lately deleted or renamed a file over WebDAV or SFTP.

Programs save a file by taking it away and putting another in its place, in several requests. The user's next file
at a vacated name is the *successor*. :mod:`callfs.metadata.decisions.namespace.saves` decides what it inherits.
"""

import hashlib
import unicodedata
from typing import Literal

import msgspec

from callfs.metadata.history.lineage import SAVE_SECONDS
from callfs.metadata.history.policy import SECOND
from callfs.metadata.records import RecordKind

REFILL_TIME = 60 * SECOND
"""The time within which a successor's upload must start if it is to inherit more than privacy."""
SAVE_TIME = SAVE_SECONDS * SECOND
LIFETIME = 86_400 * SECOND
"""The time for which privacy passes. A laptop can sleep between a deletion and its upload."""


class Vacancy(msgspec.Struct, frozen=True, array_like=True):
    """
    A vacated name, and the file as it was before it left.

    :param is_deleted: whether the file was deleted, and not renamed.
    :param successor_id: the file that has filled the vacancy. No other file can fill it afterward.
    :param filled_at: when that file arrived, if deleting the renamed file would complete a save. Otherwise 0.
    :param is_withheld: whether that file would have inherited more if it had not been private. Some editors open
        their file only once it is in place.
    :param form: the name's Unicode normalization form, or ``None`` if it has neither.
    """

    at: int
    inode_id: str
    content_id: str | None
    mode: int
    owner: str
    is_deleted: bool
    successor_id: str | None = None
    filled_at: int = 0
    is_withheld: bool = False
    form: Literal["NFC", "NFD"] | None = "NFC"


def spelled(vacancy: Vacancy, name: str) -> Vacancy:
    """Return a vacancy that records the form of its name."""
    normalize = unicodedata.ucd_3_2_0.normalize
    if normalize("NFC", name) == name:
        return vacancy
    return msgspec.structs.replace(vacancy, form="NFD" if normalize("NFD", name) == name else None)


VACANCIES = RecordKind("vacancy", Vacancy)
"""The vacancies, named by :func:`vacancy_name`."""


def vacancy_name(directory_id: str, name: str, user: str) -> str:
    """Return the name of a record. It is a hash, because the name of a purged file may be confidential."""
    # WebDAV accepts either form. All nodes must agree on the result, whatever their version of Unicode.
    composed = unicodedata.ucd_3_2_0.normalize("NFC", name)
    digest = hashlib.sha256(f"{user}/{composed}".encode()).hexdigest()
    return f"{directory_id}/{digest[:32]}"
