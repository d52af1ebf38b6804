"""The record by which the store recognizes a user in the configuration after the configuration has changed."""

import msgspec

from callfs.metadata.records import RecordKind


class ConfiguredUser(msgspec.Struct, frozen=True, kw_only=True):
    """
    A user who is or was in the configuration of some node. The name of the record is the user's name.

    :param digests: the salted hashes of the user's present and earlier keys, oldest first.
    :param nodes: the nodes whose configuration had the user when they last loaded it, sorted.
    :param was_absent: whether a node has dropped the user, or has first started without them, since a node last
        loaded a configuration with them.
    :param position: for a user of ``auth.api_keys``, the latest place in that list.
    :param unrecorded_nodes: the nodes that were registered when the store first remembered a configuration, and
        have loaded none since, sorted. Only their keys in ``auth.api_keys`` may get a user by position.
    """

    salt: bytes
    digests: tuple[bytes, ...]
    nodes: tuple[str, ...]
    was_absent: bool
    position: int
    unrecorded_nodes: tuple[str, ...] = ()


CONFIGURED_USERS = RecordKind("configured-user", ConfiguredUser)
