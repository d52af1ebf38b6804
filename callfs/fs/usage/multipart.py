"""
Counts each unfinished multipart upload as one file of its user.

The stored totals count every part as a file, so they are corrected when they are read.
"""

from callfs import paths
from callfs.fs.usage.open_uploads import OpenUploads, UploadSummary
from callfs.fs.usage.reader import Reading
from callfs.fs.usage.records import Area
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import Totals


async def count_uploads_once(
    metadata: IMetadataStore, uploads: OpenUploads, reading: Reading, completed_id: str = ""
) -> Reading:
    """
    Return a reading in which only the first part of each upload counts as a file of its user.

    :param completed_id: an upload to leave as it is, because the decision that completes it deducts all its parts.
    """
    if all(each.firm.files < 2 for each in reading.users.values()):
        return reading
    indexes = await uploads.indexes_of(metadata, paths.ROOT)
    totals, users = dict(reading.totals), dict(reading.users)
    for account in reading.users:
        count = sum(index.total(_further_parts, place, account, [completed_id]).files for index, place in indexes)
        # Parts may have been added since the totals were read.
        correction = Totals(-min(count, users[account].firm.files), 0)
        users[account] = users[account].plus(Area.FIRM, correction)
        if account in totals:
            totals[account] += correction
    return Reading(totals, users, reading.accuracy)


def _further_parts(upload: UploadSummary) -> Totals:
    return Totals(max(0, upload.parts.files - 1), 0)
