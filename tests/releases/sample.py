"""Writes all parts of a sample. ``__main__.py`` starts this module in the extracted release."""

import json
import sys
from pathlib import Path

from tests.releases import census, schemas
from tests.releases.backup_lines import record_backup_lines
from tests.releases.dumps import check_anonymous
from tests.releases.interruptions import record_interruptions
from tests.releases.launcher import check_origin
from tests.releases.names import all_names
from tests.releases.stores import record_stores


def _write_json(path, value, indent):
    data = json.dumps(value, indent=indent).encode() + b"\n"
    check_anonymous(path.name, data)
    path.write_bytes(data)


def main(output):
    """Write a sample to a new directory. Exit if it lacks a kind of data, because no step can be added later."""
    check_origin()
    output.mkdir()
    _write_json(output / "names.json", all_names(), indent=1)
    _write_json(output / "schemas.json", schemas.describe(census.stored_types()), indent=1)
    record_backup_lines(output / "backup-lines.tar.xz")
    record_interruptions(output / "interrupted")
    record_stores(output / "plain")
    record_stores(output / "encrypted")
    if missing := census.missing_from(output):
        sys.exit(f"the sample lacks {', '.join(sorted(missing))}; add steps that store these")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
