"""The check that the root user does not take over another user's name."""

from callfs.config.rules import root_promotion_text
from callfs.config.schema import AuthConfig
from callfs.errors import StartupError
from callfs.fs.users import Users
from callfs.runtime.deferreds import returns_deferred


@returns_deferred
async def check_root_user(auth: AuthConfig, users: Users) -> None:
    """
    Check the root user of a configuration that is about to take effect.

    :raises StartupError: the name is that of a stored user, or of a current user who is not an administrator.
    :raises callfs.errors.MetadataUnavailable: the store cannot be read.
    """
    name = auth.root_user
    if name is None:
        return
    # The configuration's own rule misses a user whom the same reload removes from the file.
    current = users.configured(name)
    if current is not None and not current.is_admin and name not in auth.admins:
        raise StartupError(root_promotion_text(name))
    if await users.is_stored(name):
        raise StartupError(
            f"{name} is a stored user, whom the root user would replace: choose another name in CALLFS_ROOT_USER, "
            f"or start without it and run 'callfs user remove {name}'"
        )
