"""
Counts each unfinished multipart upload as one file of its user.

The stored totals count every part as a file, so they are corrected when they are read.
"""

from collections import Counter

from callfs.fs.usage.open_uploads import OpenUploads
from callfs.fs.usage.reader import Reading
from callfs.fs.usage.records import Area
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import Totals, user_account


async def count_uploads_once(
    metadata: IMetadataStore, uploads: OpenUploads, reading: Reading, completed_id: str = ""
) -> Reading:
    """
    Return a reading in which only the first part of each upload counts as a file of its user.

    :param completed_id: an upload to leave as it is, because the decision that completes it deducts all its parts.
    """
    if all(each.firm.files < 2 for each in reading.users.values()):
        return reading
    further_parts = Counter[str]()
    for upload in await uploads.all(metadata):
        account = user_account(upload.uploader.user)
        if account in reading.users and upload.id != completed_id:
            further_parts[account] += max(0, upload.parts.files - 1)
    totals, users = dict(reading.totals), dict(reading.users)
    for account, count in further_parts.items():
        # Parts may have been added since the totals were read.
        correction = Totals(-min(count, users[account].firm.files), 0)
        users[account] = users[account].plus(Area.FIRM, correction)
        if account in totals:
            totals[account] += correction
    return Reading(totals, users, reading.accuracy)
