"""
``callfs cluster init``, which builds on both :mod:`callfs.cli.cluster` and :mod:`callfs.cli.setup`.

- ``command``: the options
- ``conversion``: ``--convert``, which turns the installed server into the first node
- ``checks``: the reasons to refuse a conversion
- ``backups``: runs the scheduled backup, and extends it to the cluster
"""
