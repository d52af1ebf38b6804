"""The registration of tests which show that a finding ends when the owner follows its advice."""

SETUP_HISTORY = {"keep": 7 * 86400, "overwrites": True}
"""The default history policy."""


def follows_advice(module, *pieces):
    """
    Declare that a test provokes a finding, does what its next step says, and sees it end.

    The declarations are read from the source, so the arguments must be string literals.

    :param module: the module that creates the finding.
    :param pieces: a literal piece of each next step that the test follows.
    """
    return lambda test: test
