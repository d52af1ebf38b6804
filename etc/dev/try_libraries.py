"""
Load the compiled libraries, and decode the photo on standard input in the decoder's sandbox.

The tests do not run on every platform of a release, so the builds of the file and of the package run this with the
files that they ship. It fails under emulation, which has no seccomp.
"""

import importlib
import sys

from callfs.fs.thumbnails import decoder_main

for module in ("aioquic.h3.connection", "argon2", "psycopg", "sqlite3", "ssl", "zfec", "callfs.daemon.service"):
    importlib.import_module(module)
photo = sys.stdin.buffer.read()
decoder_main.restrict_process()
variant = decoder_main._Variant(320, is_cropped=True, is_square=True, is_webp=False)
decoder_main.render(photo, variant, decoder_main.MAX_MEMORY_BYTES)
