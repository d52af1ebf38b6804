"""The log events about a session's ``chmod``, which may be deliberate or may only copy a local mode."""

from twisted.logger import Logger

from callfs.sharing import is_private

_log = Logger()


def log_mode_change(user: str, path: str, old: int | None, requested: int, new: int) -> None:
    """
    Log a change of mode that asked for other readers.

    :param old: the mode of the stored entry, or ``None`` if the file is new.
    """
    if is_private(requested) != is_private(new):
        _log.info(
            "{path} keeps its readers although {user} set the mode {mode} over SFTP, because sharing is explicit",
            event="sftp_mode_ignored",
            user=user,
            path=path,
            mode=f"{requested:04o}",
        )
    elif old is not None and is_private(old) != is_private(new):
        _log.warn(
            "{user} made {path} {readers} by setting the mode {mode} over SFTP. Programs that copy modes do that "
            "unasked; 'callfs policy set / --sharing explicit' prevents it",
            event="sftp_readers_changed",
            user=user,
            path=path,
            readers="private" if is_private(new) else "shared",
            mode=f"{requested:04o}",
        )
