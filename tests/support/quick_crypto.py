"""
Gives forked processes the lowest cost of Argon2 and the shortest RSA host key that CallFS accepts.

The fork server imports this module. It has an effect only in test runs other than the full tier. New interpreters
and the test process itself keep the real parameters.
"""

import os
from functools import partial
from unittest.mock import patch

from argon2 import PasswordHasher

if os.environ.get("TEST_QUICK_CRYPTO"):
    hasher = partial(PasswordHasher, time_cost=1, memory_cost=8, parallelism=1)
    patch("callfs.auth.passwords._hasher", hasher).start()
    patch("callfs.sftp.host_keys._RSA_BITS", 2048).start()
