"""The command that changes a directory's access settings, and the index of grants by subject."""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from callfs.errors import BadRequest, NotADirectory
from callfs.grants import (
    ACCESS_ATTRIBUTE,
    ANYONE,
    MAX_GRANTS_PER_DIRECTORY,
    MAX_GRANTS_PER_SUBJECT,
    USER,
    DirectoryAccess,
    check_subject,
    encode_settings,
    settings_of,
)
from callfs.metadata import system_attributes
from callfs.metadata.commands import Command
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.protection import check_may_regulate
from callfs.metadata.decisions.namespace.members import check_owners_grants, shares_as_owner
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.lookup import check_may_manage, existing_entry
from callfs.metadata.decisions.tree.publishing import blocked, check_may_publish
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.reader_periods import with_reader_periods
from callfs.metadata.records import SEPARATOR, DropRecords, RecordKind, key_range
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access
from callfs.publishing import PUBLISHED_ATTRIBUTE, publication_of

SHARED = RecordKind("shared", bool)
"""One record for each grant, named by the subject, the separator and the directory's ID. The value is unused."""


class SetAccess(Command[Inode], omit_defaults=True, frozen=True, kw_only=True, tag="set_access"):
    """
    Change the access settings of a directory, which may be the root.

    :param grants: the new level of each listed subject. ``NONE`` revokes a grant.
    :param others_may_create: the new value, or ``None`` to keep it.
    :param inherit_others_may_create: whether to remove the directory's own value.
    :param managers_may_publish: the value of ``s3.managers_may_publish``, if ``anyone`` gets a grant.
    :param ends_publication: whether to end a bucket's policy and its ACL, and the ACLs of its objects.
    :param records_time: whether new grants get the command's time.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: the path is a file.
    :raises callfs.errors.PermissionDenied: the principal does not manage the directory, or may not publish it.
        See :mod:`callfs.metadata.decisions.namespace.members` for an exception.
    :raises callfs.errors.BadRequest: a subject or level is invalid, or there would be too many grants.
    """

    principal: Principal
    path: str
    grants: dict[str, Level] = {}
    others_may_create: bool | None = None
    inherit_others_may_create: bool = False
    managers_may_publish: bool = False
    ends_publication: bool = False
    records_time: bool = True

    def locks(self) -> tuple[str, ...]:
        return (self.path, *(f"grants of {subject}" for subject in {*self.grants, USER + self.principal.user}))


def set_access(command: SetAccess, facts: Facts) -> Decision:
    """Decide :class:`SetAccess`."""
    access = existing_entry(facts, command.path, command.principal)
    directory, ancestors = access.inode, access.chain[:-1]
    if not directory.is_directory:
        raise NotADirectory(
            f"{command.path} is a file; grants belong to a directory, so move it into one, or create a link"
        )
    changes_only_grants = command.others_may_create is None and not (
        command.inherit_others_may_create or command.ends_publication
    )
    if changes_only_grants and shares_as_owner(access):
        check_owners_grants(access, command.grants, facts)
    else:
        check_may_manage(access, facts, "access")
    check_may_regulate(facts, access, access.chain)
    old = settings_of(directory)
    new = _changed(command, old, access)
    changed = system_attributes.with_attribute(directory, ACCESS_ATTRIBUTE, encode_settings(new))
    if command.ends_publication:
        ended = publication_of(directory).ended()
        changed = system_attributes.with_attribute(changed, PUBLISHED_ATTRIBUTE, ended.encode())
    if new == old and publication_of(changed) == publication_of(directory):
        return Decision(directory)
    effects: list[Effect] = list(unindex(directory, sorted(old.grants.keys() - new.grants.keys())))
    for subject in sorted(new.grants.keys() - old.grants.keys()):
        # Administrators are exempt, so that no user can keep them from sharing by using up a subject's limit.
        if not command.principal.is_admin and is_at_limit(subject, facts):
            raise BadRequest(
                f"{subject} already has grants on {MAX_GRANTS_PER_SUBJECT} directories; share a parent instead"
            )
        effects.append(index(directory, subject))
    changed = with_reader_periods(directory, changed, ancestors, command.at)
    changed = replace(changed, ctime=command.at, generation=directory.generation + 1)
    appends = changes.record(
        facts,
        ChangeKind.ATTRIBUTES,
        command.at,
        command.principal.user,
        (directory, ancestors),
        (changed, ancestors),
    )
    return Decision(changed, (ChangeInode(changed), *effects, *appends))


def _changed(command: SetAccess, old: DirectoryAccess, access: Access) -> DirectoryAccess:
    for subject in command.grants:
        check_subject(subject)
    others_may_create = None if command.inherit_others_may_create else old.others_may_create
    if command.grants.get(ANYONE):
        check_may_publish(command.principal, access.chain, command.managers_may_publish)
        if (flag := blocking_flag(access.chain)) is not None:
            raise blocked(access.chain[1], flag)
        if command.grants[ANYONE] > Level.READ:
            raise BadRequest("anyone can only be granted read")
        others_may_create = False  # otherwise every user could publish files here
    # Without a grant of their own, an owner would stop managing the directory once somebody else added a file.
    is_owners_first = access.by_grants < Level.MANAGE <= access.level and any(command.grants.values())
    own = {USER + command.principal.user: Level.MANAGE} if is_owners_first else {}
    grants = {subject: level for subject, level in (old.grants | own | command.grants).items() if level}
    if len(grants) > MAX_GRANTS_PER_DIRECTORY:
        raise BadRequest(f"a directory can have at most {MAX_GRANTS_PER_DIRECTORY} grants; use a group instead")
    granted_at = {subject: at for subject, at in old.granted_at.items() if subject in grants}
    if command.records_time:
        granted_at |= {subject: command.at for subject in grants if subject not in old.grants}
    if command.others_may_create is not None:
        others_may_create = command.others_may_create
    return DirectoryAccess(grants, others_may_create, granted_at)


def blocking_flag(chain: Sequence[Inode]) -> str | None:
    """Return the flag of the public access block that forbids a new grant to ``anyone`` in a chain's bucket."""
    for bucket in chain[1:2]:
        block = publication_of(bucket).blocks
        if block.block_public_policy:
            return "BlockPublicPolicy"
        if block.restrict_public_buckets:
            return "RestrictPublicBuckets"
    return None


def is_at_limit(subject: str, facts: Facts) -> bool:
    """Return whether a subject cannot get another grant."""
    return len(SHARED.scan(facts, subject + SEPARATOR, MAX_GRANTS_PER_SUBJECT)) == MAX_GRANTS_PER_SUBJECT


def index(directory: Inode, subject: str) -> Effect:
    """Return the effect that adds a grant to the index."""
    return SHARED.create(subject + SEPARATOR + directory.id, True)


def unindex(directory: Inode, subjects: Iterable[str]) -> Iterable[Effect]:
    """Return the effects that remove grants from the index."""
    return (DropRecords(*key_range(SHARED.prefix + subject + SEPARATOR + directory.id)) for subject in subjects)
