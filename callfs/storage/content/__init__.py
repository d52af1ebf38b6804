"""
Writing, reading and relocation of content, whether it is inline, whole copies or shards.

Over plain TCP, a download uses ``sendfile`` for the local disk, and ``splice`` for a peer, which has verified the
data (``X-CallFS-Verify``). If a peer aborts its response, the next chunk is requested alone to distinguish damage
from an outage.

- ``new_content``: chooses between inline content, copies and shards, and selects their nodes
- ``writers``: stores new content in several locations at once
- ``publishing``: decides from a command's outcome whether its blobs may be deleted
- ``read``: opens a blob
- ``on_demand``: opens a blob in the bucket once the range to read is known
- ``failover``: reads from whichever copy responds with intact data
- ``one_copy``: opens one copy, wherever it is stored, and reports its damage
- ``verified``: verifies a copy against its checksums
- ``stored_crc``: the checksum that verifies reads of a small file
- ``shard``: reads a single shard of an erasure-coded file
- ``inline``, ``inline_repair``: read inline content, and recover it from other nodes
- ``copy_blob``: copies a blob to another location and verifies it
- ``joining``: joins blobs inside the bucket and verifies the result
- ``disk_joining``: joins the parts of an upload on the nodes that hold them
- ``executor``: changes a file's layout
- ``healing``: gives a lost file its content back
"""
