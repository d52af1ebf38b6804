"""The servers for the HTTP clients: a daemon's two ports, and nginx as the reference."""

from contextlib import contextmanager

from callfs.client import Client
from tests.interruptions import servers
from tests.support.nginx import running_nginx
from tests.support.ports import free_port
from tests.support.s3_api import s3_address

_DAV_MODULE = "load_module /usr/lib/nginx/modules/ngx_http_dav_ext_module.so;"
_NGINX_CONFIG = """
    client_max_body_size 0;
    dav_ext_lock_zone zone=locks:1m;
    server {{
        listen 127.0.0.1:{port};
        root .;
        autoindex on;
        dav_methods PUT DELETE MKCOL COPY MOVE;
        dav_ext_methods PROPFIND OPTIONS LOCK UNLOCK;
        dav_ext_lock zone=locks;
        rewrite ^/v1/files/(.*) /dav/$1;
        rewrite ^/share/(.*) /dav/share/$1;
    }}
"""


class Share(servers.CallFS):
    """A new share, whose clients use a key that is limited to it and to a level."""

    def __init__(self, daemon, is_s3=False, level="write"):
        super().__init__(daemon, s3_address(daemon)[1] if is_s3 else daemon.port)
        with Client(daemon.origin, self.key) as alice:
            key = alice.create_key(level=level, path=self.directory, s3=is_s3)
        self.key, self.access_key_id = key.key, key.access_key_id

    def emptied(self):
        """Replace the share by an empty one, since a longer listing would move the body on the wire."""
        with Client(self.daemon.origin, self.daemon.keys["carol"]) as admin:
            admin.remove(self.directory, recursive=True, permanent=True)  # this fails if a lock was left behind
            admin.create_share(self.directory, {"user:alice": "write", "user:bob": "write"})
        return self


@contextmanager
def nginx(directory):
    """Run nginx with WebDAV. It serves its files under the same URLs as a daemon."""
    port, files = free_port(), directory / "dav/share"
    files.mkdir(parents=True)
    with running_nginx(directory, _NGINX_CONFIG.format(port=port), _DAV_MODULE):
        server = servers.Reference(port, files, "/share")
        server.access_key_id = "unused"
        yield server
