"""The reasons to refuse a conversion. Nothing here changes the server."""

from collections.abc import Mapping
from typing import Any

from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.cluster.identity import NodeOptions
from callfs.cli.cluster.unused_store import require_mounted
from callfs.cli.setup.checks import WrongAnswer, check_port
from callfs.cli.setup.installation import Installation
from callfs.config.addresses import tcp_address
from callfs.config.environment import read_environment
from callfs.config.files import read_value
from callfs.config.schema import Config
from callfs.runtime.disk_space import free_bytes
from callfs.runtime.file_status import exists
from callfs.runtime.quantities import size_text


def require_convertible(server: Installation, options: NodeOptions) -> None:
    """Raise :class:`SetupFailed` unless the server's store can be copied to Raft in its data directory."""
    config = server.config
    root, database = config.backend.localfs_root_path, config.metadata_store.sqlite_path
    if config.metadata_store.type != "sqlite" or root is None:
        raise SetupFailed(
            "--convert needs SQLite and a data directory; follow 'Migrate to another metadata store' in the manual"
        )
    require_mounted(config)
    if exists(server.restore_record):
        raise SetupFailed("a restore is unfinished; run 'callfs setup --restore' again first")
    if config.server.trial:
        raise SetupFailed("this server is a trial; run 'callfs setup --promote' first")
    if not exists(database):
        raise SetupFailed(f"{database} does not exist, so there is nothing to convert; omit --convert")
    if options.node_id not in (None, node_id := config.instance_discovery.instance_id):
        raise SetupFailed(f"the files are recorded under the node ID {node_id}, which must stay; omit --node-id")
    for name, value in server.service.environment.items():
        if value.startswith("/run/credentials/"):
            raise SetupFailed(
                f"{name} names a credential that exists only while the service runs. For the conversion, point it "
                f"to a file that the user {server.account.pw_name} can read"
            )
    # The copy and its first snapshot each take about as much as the database.
    if free_bytes(root) < (needed := 2 * database.stat().st_size + config.server.min_free_bytes):
        raise SetupFailed(f"the conversion needs {size_text(needed)} of free space in {root}; make room first")


def converted_config(server: Installation, settings: Mapping[str, Any]) -> Config:
    """
    Return the configuration with the settings of a member. Its new certificate files are stand-ins.

    :raises SetupFailed: the node could not start with it.
    """
    overrides = read_environment(server.service.environment, server.service.directory, read_value).values
    for key in sorted(overrides.keys() & settings.keys()):
        raise SetupFailed(f"the service's {overrides[key].origin} overrides {key}; move it to {server.config_file}")
    stand_ins = {key: server.config_file for key in settings if key.endswith("_file")}
    config = server.load_with({**settings, **stand_ins}).config
    for key, option in (
        ("instance_discovery.listen_addr", "--address HOST:PORT"),
        ("raft.bind_addr", "--raft-port"),
    ):
        address = tcp_address(settings[key])
        assert address is not None
        try:
            check_port(address, 0, f"choose another with {option}")
        except WrongAnswer as error:
            raise SetupFailed(str(error)) from None
    return config
