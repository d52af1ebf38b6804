"""
The rollback that undoes only the changes of one user or key.

The name and the content of an entry are judged separately. Each goes back through the *selected* changes, and stops
at the first that somebody else has made. The verdict on one entry does not depend on which others have been rolled
back, so a dry run, a real run and a resumed run agree without a stored plan.

- ``selection``: which changes are undone
- ``entries``: live and deleted entries, and their moves
- ``contents``: decides which content a file gets
- ``placements``: decides where an entry belongs
- ``actions``: carries out these verdicts, and reports them
- ``gaps``: detects the changes that the history cannot undo
- ``rollback``: visits the entries, a page at a time
- ``activity``: lists the devices that have changed a directory
- ``timeline``: counts their changes by period
"""
