"""Looks up, before an upload starts, the mode and spelling that a new file inherits from earlier steps."""

import unicodedata
from functools import partial

from msgspec.structs import replace

from callfs import paths
from callfs.fs.context import FileContext
from callfs.fs.prefetch import Prefetched
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.decisions.namespace.saves import find_vacated
from callfs.metadata.features import Feature
from callfs.metadata.older_saves import find_backup
from callfs.metadata.vacancies import REFILL_TIME, SPELLED_VACANCIES, vacancy_name
from callfs.model import Principal
from callfs.sharing import closed, is_private


async def as_save(context: FileContext, principal: Principal, path: str, spec: WriteSpec) -> WriteSpec:
    """Return the options of a write that starts now, and that can be part of an editor's save."""
    spec = replace(spec, save_began=context.now())
    if context.metadata.supports(Feature.FORMAT_5):
        return spec
    # Without vacancies, a backup that is deleted during the upload leaves no sign of its privacy.
    backup = await find_backup(context.metadata, principal, path, context.now())
    if backup is None or not is_private(backup.mode):
        return spec
    return replace(spec, mode=backup.mode if spec.mode is None else closed(spec.mode))


async def inherited_spelling(context: FileContext, principal: Principal, path: str, parent_id: str) -> str:
    """Return a free path with its name in the Unicode form of the file that has just left it, if one has."""
    name = paths.name(path)
    if name.isascii() or not context.metadata.supports(Feature.FORMAT_5):
        return path
    stored = await SPELLED_VACANCIES.read(context.metadata, vacancy_name(parent_id, name, principal.user))
    if stored is None or stored.value.successor_id is not None or stored.value.at + REFILL_TIME < context.now():
        return path
    if stored.value.form is None:
        return path
    return paths.join(paths.parent(path), unicodedata.ucd_3_2_0.normalize(stored.value.form, name))


async def inherited_mode(context: FileContext, principal: Principal, path: str, parent_id: str) -> int | None:
    """Return the mode of the file that has left a free path, if it is private or has just become a backup."""
    metadata, now = context.metadata, context.now()
    if not metadata.supports(Feature.FORMAT_5):
        backup = await find_backup(metadata, principal, path, now)
        return None if backup is None else backup.mode
    facts = Prefetched(metadata)
    vacated = await facts.run(partial(find_vacated, facts, principal.user, parent_id, path, now))
    if vacated is None:
        return None
    is_backup = vacated.is_backup and now <= vacated.record.value.at + REFILL_TIME
    return vacated.mode if is_backup or is_private(vacated.mode) else None
