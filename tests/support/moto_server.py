"""
Runs moto: ``python -c 'from tests.support.moto_server import main; main()' -H HOST -p PORT``.

Importing this module does the work that a server would repeat at each start, so a fork server can preload it.
"""

from moto import backends
from moto.server import create_backend_app, main

from tests.support.allocator import reuse_large_buffers

__all__ = ["main"]

reuse_large_buffers()

# moto would list and stat its two hundred packages for every request.
_services = tuple(backends.list_of_moto_modules())
backends.list_of_moto_modules = lambda: _services

# A request loads the rest. This one creates nothing.
create_backend_app("s3").test_client().get("/")
