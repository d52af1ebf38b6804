"""Reports the nodes of an older release on PostgreSQL or Redis, where no membership check keeps them out."""

from callfs.metadata.features import COMMAND_VERSION, Feature
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.topology import NODE_REPORTS, supported_level
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, warning


async def check_levels(store: IMetadataStore) -> list[Finding]:
    """Name each node that is too old for the store, or that holds back new features."""
    found, active = [], store.version
    step = "upgrade that node, or stop and remove it"
    async for each in NODE_REPORTS.read_all(store):
        level = supported_level(each.value)
        if level < active:
            text = f"{each.name} runs an older version than the store requires, and ignores the newer access rules"
            found.append(warning(Code.NODE_TOO_OLD, about(Kind.VERSIONS, each.name), text, step))
        elif level < COMMAND_VERSION:
            text = f"{each.name} runs an older version, which holds back new features"
            if level < Feature.FORMAT_5:
                text += " and the witness of rewinds"
            found.append(Finding(Code.NODE_OUTDATED, about(Kind.VERSIONS, each.name), text, step, is_advisory=True))
    return found
