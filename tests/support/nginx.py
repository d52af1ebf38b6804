"""A real nginx in a temporary directory."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from tests.support.forking import die_with_parent
from tests.support.ports import free_port
from tests.support.waiting import eventually

_CONFIG = """
{modules}
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path tmp;
    proxy_temp_path tmp;
    fastcgi_temp_path tmp;
    uwsgi_temp_path tmp;
    scgi_temp_path tmp;
    {http}
}}
"""


@contextmanager
def running_nginx(directory, http, modules=""):
    """Run nginx with these directives in its ``http`` block."""
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    assert program, "nginx is missing: install it with 'make servers'"
    (directory / "nginx.conf").write_text(_CONFIG.format(http=http, modules=modules))
    command = [program, "-p", str(directory), "-c", "nginx.conf", "-e", "error.log"]
    with subprocess.Popen(command, preexec_fn=die_with_parent) as process:
        try:
            eventually((directory / "nginx.pid").exists, what="the start of nginx")
            yield
        finally:
            process.terminate()


@contextmanager
def limiting_nginx(directory, origin, max_bytes):
    """Yield the URL of a proxy for an origin. It refuses a request with a larger body."""
    port = free_port()
    location = f"location / {{ proxy_pass {origin}; proxy_http_version 1.1; proxy_set_header Host $http_host; }}"
    with running_nginx(
        directory, f"server {{ listen 127.0.0.1:{port}; client_max_body_size {max_bytes}; {location} }}"
    ):
        yield f"http://127.0.0.1:{port}"
