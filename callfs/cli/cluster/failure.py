"""The failure of a command that sets up a node, and its report."""

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import click

from callfs.cli.connect import FAILURE_STATUS
from callfs.cli.options import USAGE_STATUS
from callfs.cli.output import os_error_text
from callfs.client.daemon import DaemonFailure
from callfs.config.sources import ConfigurationError
from callfs.errors import KeysUnusable, StartupError
from callfs.offline.reporting import CommandFailed


class SetupFailed(Exception):
    """A node cannot be set up. The message gives the cause and the remedy."""


@contextmanager
def reporting(command: str) -> Iterator[None]:
    """Report a failure in the block, and exit."""
    status = FAILURE_STATUS
    try:
        yield
        return
    except KeysUnusable as error:
        message, status = str(error), USAGE_STATUS
    except (SetupFailed, CommandFailed, DaemonFailure, StartupError) as error:
        message = str(error)
    except ConfigurationError as error:
        message, status = f"the configuration would be invalid:\n{error}", USAGE_STATUS
    except OSError as error:
        needs_root = error.errno in (errno.EACCES, errno.EPERM) and os.geteuid() != 0
        message = os_error_text(error) + ("; run the command as root, or use --directory" if needs_root else "")
    click.echo(f"callfs cluster {command}: {message}", err=True)
    sys.exit(status)
