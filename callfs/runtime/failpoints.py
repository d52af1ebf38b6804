"""
Named steps of an operation at which a test can inject a failure, pause, or kill the process.

Failpoints are passed as parameters instead of being global, because tests run several nodes in one process.
"""

from collections.abc import Callable

Failpoint = Callable[[str], None]


def no_failpoint(_step: str) -> None:
    """Do nothing. This is the failpoint used outside of tests."""
