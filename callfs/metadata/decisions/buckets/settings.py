"""The decision for ``SetBucketSetting``."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from callfs.errors import BadRequest
from callfs.metadata.buckets.objects import bucket_of
from callfs.metadata.buckets.settings import BUCKET_SETTINGS, SetBucketSetting, record_name, setting_names
from callfs.metadata.commands import Command
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.lookup import check_may_manage, existing_entry
from callfs.metadata.records import MAX_VALUE_BYTES, DropRecords, key_range
from callfs.metadata.system_attributes import SETTINGS, with_attribute
from callfs.runtime.quantities import size_text

MAX_SETTING_BYTES = MAX_VALUE_BYTES - 16


def set_bucket_setting(command: SetBucketSetting, facts: Facts) -> Decision:
    """Decide :class:`SetBucketSetting`."""
    bucket = bucket_of(facts.chain(command.path), command.path)
    check_may_manage(existing_entry(facts, command.path, command.principal), facts, "settings")
    names, name = set(setting_names(bucket)) - {command.name}, record_name(command.name, bucket.id)
    effects: list[Effect] = [DropRecords(*key_range(BUCKET_SETTINGS.prefix + name))]
    if command.value is not None:
        if len(command.value) > MAX_SETTING_BYTES:
            raise BadRequest(f"the {command.name} configuration needs more than {size_text(MAX_SETTING_BYTES)}")
        old = BUCKET_SETTINGS.get(facts, name)
        effects = [BUCKET_SETTINGS.create(name, command.value) if old is None else old.replace(command.value)]
        names.add(command.name)
    changed = with_attribute(bucket, SETTINGS, " ".join(sorted(names)) or None)
    return Decision(None, (ChangeInode(replace(changed, generation=bucket.generation + 1)), *effects))


DECISIONS: Mapping[type[Command[Any]], Callable[[Any, Facts], Decision]] = {SetBucketSetting: set_bucket_setting}
