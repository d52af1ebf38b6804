"""Amazon's rules for the names of new buckets, which both the S3 API and the configuration apply."""

import re

NEW_BUCKET_RULE = (
    "3 to 63 lowercase letters, digits, '.' or '-', with a letter or digit at both ends and around each dot; it "
    "must not be an IP address, or have an affix that Amazon reserves"
)

_NEW_BUCKET = re.compile(r"(?![0-9]+(?:\.[0-9]+){3}\Z)(?!.*(?:\.\.|\.-|-\.))[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_RESERVED_PREFIXES = ("xn--", "sthree-", "amzn-s3-demo-")
_RESERVED_SUFFIXES = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def is_new_bucket_name(name: str) -> bool:
    """Return whether a bucket may be created with this name."""
    is_reserved = name.startswith(_RESERVED_PREFIXES) or name.endswith(_RESERVED_SUFFIXES)
    return not is_reserved and _NEW_BUCKET.fullmatch(name) is not None
