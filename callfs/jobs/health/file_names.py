"""Names the files in the findings that tell somebody to restore or do without them."""

from msgspec.structs import replace

from callfs.jobs.redundancy.status import Survey, list_files
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code
from callfs.storage.findings import Finding
from callfs.storage.placement.assessment import Condition

MAX_NAMES = 5
_CONDITIONS = {Code.FILES_LOST: Condition.LOST, Code.FILES_UNREADABLE: Condition.UNREADABLE}


async def with_file_names(context: StorageContext, survey: Survey, finding: Finding) -> Finding:
    """Return the finding, with the first few paths if it counts lost or unreadable files."""
    if (condition := _CONDITIONS.get(finding.code)) is None:
        return finding
    files, _ = await list_files(context, survey, [condition], "", MAX_NAMES + 1)
    if not files:
        return finding
    names = ", ".join(sorted(each.path for each in files[:MAX_NAMES]))
    # Any user who may write chooses these names.
    names = "".join(character if character.isprintable() else "?" for character in names)
    if len(files) > MAX_NAMES:
        names += f" and more; callfs redundancy list --condition {condition.value} names all"
    return replace(finding, text=f"{finding.text}. Affected: {names}")
