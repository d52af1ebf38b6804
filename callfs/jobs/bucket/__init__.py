"""
The work on the bucket as a whole.

- ``recall``: moves content from the bucket back to the disks, on request
- ``archived``: reports the objects that the bucket has archived
- ``location``: records where the bucket is, and reports content in a bucket that is not configured
- ``peer_probe``: notices nodes of one store that use two copies of the bucket
- ``claim``: notices two copies of the metadata store that use one bucket
- ``reports``: what a node tells its peers for these
"""
