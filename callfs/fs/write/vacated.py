"""Looks up, before an upload starts, the mode and spelling that a new file inherits from earlier steps."""

import unicodedata
from functools import partial

from callfs import paths
from callfs.fs.context import FileContext
from callfs.fs.prefetch import Prefetched
from callfs.metadata.decisions.namespace.saves import find_vacated
from callfs.metadata.vacancies import REFILL_TIME, VACANCIES, vacancy_name
from callfs.model import Principal
from callfs.sharing import is_private


async def inherited_spelling(context: FileContext, principal: Principal, path: str, parent_id: str) -> str:
    """Return a free path with its name in the Unicode form of the file that has just left it, if one has."""
    name = paths.name(path)
    if name.isascii():
        return path
    stored = await VACANCIES.read(context.metadata, vacancy_name(parent_id, name, principal.user))
    if stored is None or stored.value.successor_id is not None or stored.value.at + REFILL_TIME < context.now():
        return path
    if stored.value.form is None:
        return path
    return paths.join(paths.parent(path), unicodedata.ucd_3_2_0.normalize(stored.value.form, name))


async def inherited_mode(context: FileContext, principal: Principal, path: str, parent_id: str) -> int | None:
    """Return the mode of the file that has left a free path, if it is private or has just become a backup."""
    metadata, now = context.metadata, context.now()
    facts = Prefetched(metadata)
    vacated = await facts.run(partial(find_vacated, facts, principal.user, parent_id, path, now))
    if vacated is None:
        return None
    is_backup = vacated.is_backup and now <= vacated.record.value.at + REFILL_TIME
    return vacated.mode if is_backup or is_private(vacated.mode) else None
