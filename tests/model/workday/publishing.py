"""The steps that publish the share through the S3 API, and the check of what a visitor gets after every step."""

import json
import re
from dataclasses import dataclass, field

from tests.model.workday.office import ADMIN
from tests.support.s3_api import RawS3

PUBLIC_READ = {"x-amz-acl": "public-read"}


@dataclass
class Published:
    """
    What the share offers to visitors.

    :param prefix: the start of the keys that the policy lets them download, or ``None``.
    :param acls: for each file with ``public-read``, the content, area and key that it had then.
    :param unsure: the files whose ACL a restore or a rollback may have ended.
    """

    prefix: str | None = None
    is_listed: bool = False
    is_suspended: bool = False
    acls: dict = field(default_factory=dict)
    unsure: set = field(default_factory=set)
    has_begun: bool = False


def follows_local_modes(office, directory):
    """Return whether a closed local mode makes a new entry of a directory private, because of a bucket policy."""
    has_policy = office.published.prefix is not None and not office.published.is_suspended
    return has_policy and directory.area is office.share and not directory.private_to


def is_published_by_policy(office, file):
    return follows_local_modes(office, file.parent) and _key(file).startswith(office.published.prefix)


def _key(entry):
    return "/".join(each.name for each in entry.chain[1:])


def _place(file):
    return file.content, file.area, _key(file)


def _publication(office):
    office.published.has_begun = True
    return office.published


def set_a_policy(office, is_free=True):
    """:param is_free: false for a policy of the administrator that allows no listing."""
    share, published = office.share, _publication(office)
    entry = office.pick(office.oracle.below(share))
    arn, prefix, is_listed = f"arn:aws:s3:::{share.path[1:]}", _key(entry), is_free and office.random.random() < 0.4
    actions, resources = ["s3:GetObject", *["s3:ListBucket"] * is_listed], [arn, f"{arn}/{prefix}*"]
    statement = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resources}
    user = office.pick([ADMIN, ADMIN, *office.users[:is_free]])
    answer = office.s3(
        user, "PUT", f"{share.path}?policy", json.dumps({"Statement": statement}).encode(), check=False
    )
    assert (answer.status == 204) == (user == ADMIN), "rule 10: only administrators publish"
    if user == ADMIN:
        published.prefix, published.is_listed = prefix, is_listed


def replace_a_grant_by_a_policy(office):
    if not office.published.is_suspended:
        office.cli(ADMIN, "grant", office.share.path, "anyone", "read")
    set_a_policy(office, is_free=False)


def publish_an_object(office):
    oracle, published = office.oracle, _publication(office)
    file = office.pick(entry for entry in oracle.below(office.share) if entry.content is not None)
    is_upload = office.random.random() < 0.5
    target, data = (file.path, oracle.next_content().data) if is_upload else (f"{file.path}?acl", None)
    is_done = office.s3(ADMIN, "PUT", target, data, PUBLIC_READ, check=False).status == 200
    assert is_done == (not file.private_to), "rule 10: public-read must take effect or be refused"
    if is_done:
        if is_upload:
            oracle.write(file, file.owner).payers.add(ADMIN)
        published.acls[file] = _place(file)
        published.unsure.discard(file)


def end_public_access(office):
    path, published = office.share.path, office.published
    match office.pick(
        ["policy", "block", "block", *["object"] * bool(published.acls), "all"] * published.has_begun
    ):
        case "policy":
            office.s3(ADMIN, "DELETE", f"{path}?policy")
            published.prefix, published.is_listed = None, False
        case "object":
            file = office.pick(file for file in published.acls if file.area is office.share)
            office.s3(ADMIN, "PUT", f"{file.path}?acl", None, {"x-amz-acl": "private"})
            del published.acls[file]
        case "block":
            published.is_suspended ^= True
            flags = "<IgnorePublicAcls>{0}</IgnorePublicAcls><RestrictPublicBuckets>{0}</RestrictPublicBuckets>"
            body = f"<PublicAccessBlockConfiguration>{flags}</PublicAccessBlockConfiguration>"
            office.s3(ADMIN, "PUT", f"{path}?publicAccessBlock", body.format(published.is_suspended).encode())
        case "all":
            office.cli(ADMIN, "revoke", path, "anyone", check=False)  # there may be nothing to revoke
            office.published = Published(is_suspended=published.is_suspended, has_begun=True)


def check_visitors(office, after_recovery):
    """Check that visitors get exactly the live files that are published, and that the report says so."""
    share, published, visitor = office.share, office.published, RawS3(office.daemon, None)
    if not published.has_begun:
        return
    # The ACL ends with the content or the name.
    published.acls = {file: was for file, was in published.acls.items() if file.is_live and was == _place(file)}
    published.unsure |= published.acls.keys() if after_recovery else set()
    for file in (entry for entry in office.oracle.tree.values() if entry.content is not None):
        answer = office.pick([lambda path: visitor("GET", path), lambda path: office.get(None, f"/public{path}")])(
            file.path
        )
        is_served = answer.status == 200
        assert not is_served or answer.body == file.content.data, f"rule 3: visitors get old content of {file.path}"
        is_reachable = file.area is share and not file.private_to and not published.is_suspended
        by_policy = published.prefix is not None and _key(file).startswith(published.prefix)
        by_acl = published.acls.get(file) == _place(file)
        possible = {
            is_reachable and (by_policy or each) for each in (by_acl, by_acl and file not in published.unsure)
        }
        assert is_served in possible, f"rule 1: visitors get {answer.status} for {file.path}"
        grants = office.get(ADMIN, f"/v1/grants{file.path}?links=false").json()["grants"]
        active = [each for each in grants if not each["blocked_by"] and not each.get("is_suspended")]
        is_reported = any(each.get("allows") == "download" for each in active)
        assert is_reported == is_served, f"rule 1: the report about visitors to {file.path} is wrong"
    # A rollback can leave a file at a program's temporary name, so every name counts.
    keys = re.findall("<Key>(.*?)</Key>", visitor("GET", f"{share.path}?list-type=2").body.decode())
    names = {name for key in keys for name in key.split("/") if name}
    listed = office.oracle.below(share)[1:] if published.is_listed and not published.is_suspended else ()
    assert names == {each.name for each in listed if not each.private_to}, f"rule 1: visitors list {names}"


STEPS = {set_a_policy: 0.7, replace_a_grant_by_a_policy: 0.3, publish_an_object: 1.5, end_public_access: 0.7}
