"""The home directories of stored users."""

from callfs.account_rules import HOMES as HOMES
from callfs.errors import CallFSError, Conflict
from callfs.fs.context import FileContext
from callfs.fs.grants import change_grants
from callfs.fs.namespace import set_attributes
from callfs.grants import USER, settings_of
from callfs.metadata.commands import AttributeChanges, CreateDirectory, SetDirectory, Written
from callfs.metadata.history.policy import NO_HISTORY, HistoryPolicy, is_purgeable, own_history, rule_of
from callfs.model import DIRECTORY_MODE, INTERNAL_USER, NO_PRECONDITIONS, ROOT_USER, Level, Principal

_CLOSED = 0o700
_ROOT = Principal(ROOT_USER, is_admin=True, via="job")


async def create_home(context: FileContext, name: str) -> tuple[str | None, str | None]:
    """Create a user's home. Return its path and ``None``, or ``None`` and the reason why there is none."""
    path = f"{HOMES}/{name}"
    try:
        await _prepare_parent(context)
        home = (await _create_closed(context, name, path)).inode
        owner = home.owner
        if owner != name:
            raise Conflict(f"{path} belongs to {owner}")
        await change_grants(context, _ROOT, path, {USER + name: Level.MANAGE})
        await _keep_versions(context, path)
    except CallFSError as error:
        return None, f"{name} has no home directory: {error.message}"
    return path, None


async def _keep_versions(context: FileContext, path: str) -> None:
    """Make a home keep its versions, even if the rest of the tree does not."""
    chain, now = await context.metadata.get_chain(path), context.now()
    own = own_history(chain[-1])
    history = HistoryPolicy(
        overwrites=True if own.overwrites is None and not rule_of(chain, now).overwrites else None,
        purgeable=False if own.purgeable is None and is_purgeable(chain) else None,
    )
    if history != NO_HISTORY:
        await context.metadata.apply(SetDirectory(at=now, principal=_ROOT, path=path, history=history))


async def _prepare_parent(context: FileContext) -> None:
    """Ensure that the parent of all homes exists, and that other users cannot occupy a name in it."""
    written = await _create_closed(context, ROOT_USER, HOMES)
    owner = written.inode.owner
    if owner not in (ROOT_USER, INTERNAL_USER):
        principal = await context.users.resolve(owner)
        if principal is None or not principal.is_admin:
            raise Conflict(f"{HOMES} belongs to {owner}, who is not an administrator")
    if settings_of(written.inode).others_may_create is None:
        await change_grants(context, _ROOT, HOMES, {}, others_may_create=False)
    if written.created:
        await set_attributes(context, _ROOT, HOMES, AttributeChanges(mode=DIRECTORY_MODE), NO_PRECONDITIONS)


async def _create_closed(context: FileContext, owner: str, path: str) -> Written:
    return await context.metadata.apply(
        CreateDirectory(
            at=context.now(),
            principal=Principal(owner, is_admin=True, via="job"),
            path=path,
            inode_id=context.new_inode_id(),
            parent_ids=context.parent_ids(path),
            mode=_CLOSED,
        )
    )
