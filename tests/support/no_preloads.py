"""
Keeps forked daemons from announcing the web UI's modules, which most tests get as one script; see ``ui_bundle.py``.

The fork server imports this module. It has an effect only in test runs other than the full tier.
"""

import os
from unittest.mock import patch

if os.environ.get("TEST_NO_PRELOADS"):
    patch("callfs.web.ui.assets._preload_tags", lambda *_: "").start()
