"""The count of the old versions that an import of a bucket leaves behind."""

from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from callfs.cli.importing import bucket_report

DENIED = ClientError({"Error": {"Code": "AccessDenied"}, "ResponseMetadata": {"HTTPStatusCode": 403}}, "any")
PAGE = {"Versions": [{"Key": "a"}]}


@pytest.mark.parametrize(
    ("versioning", "pages", "expected"),
    [
        ({}, [PAGE], []),
        ({"Status": "Enabled"}, [PAGE], ["1 old version"]),
        (DENIED, [PAGE], ["1 old version"]),
        (DENIED, [PAGE | {"IsTruncated": True}], ["at least 1 old version"]),
        (DENIED, [PAGE | {"IsTruncated": True, "NextKeyMarker": "a"}, DENIED], ["at least 1 old version"]),
    ],
)
def test_the_count_does_not_depend_on_the_name_of_the_setting(monkeypatch, versioning, pages, expected):
    monkeypatch.setattr(bucket_report, "_SETTINGS", {"other words": bucket_report._SETTINGS["versioning"]})
    client = Mock(
        get_bucket_versioning=Mock(side_effect=[versioning]), list_object_versions=Mock(side_effect=pages)
    )
    report = bucket_report.BucketReport(client, "bucket")
    report.read_settings()
    counts = [each for each in report.notes("", lambda _: True) if each.endswith("old version")]
    assert counts == [f"not imported: {each}" for each in expected]
