"""The configuration of Caddy and nginx for a node behind them. The manual's page on HTTPS has the same."""

from collections.abc import Iterator
from string import Template
from urllib.parse import urlsplit

from callfs.cli.setup.settings import HTTPS_PORT
from callfs.config.addresses import HostPort, default_base_url
from callfs.config.schema import Config

_S3_PORT = 9443
_CADDY = Template("""\
$SITE {
    reverse_proxy $NODE {
        header_up -Forwarded
        transport http {
            response_header_timeout 660s
        }
    }
}""")
_NGINX_MAP = """\
map $http_upgrade $callfs_connection {
    default upgrade;
    ''      '';
}"""
_NGINX = Template("""\
server {
    listen $PORT ssl http2;
    server_name $HOST;
    ssl_certificate     /etc/ssl/$HOST.crt;
    ssl_certificate_key /etc/ssl/$HOST.key;
    large_client_header_buffers 4 32k;
    proxy_buffer_size 32k;
    proxy_buffers 4 32k;
    ignore_invalid_headers off;
    client_max_body_size 0;
    client_body_buffer_size 4m;
    proxy_http_version 1.1;
    proxy_request_buffering off;
    proxy_buffering off;
    proxy_read_timeout 660s;
    proxy_send_timeout 660s;
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header Forwarded "";
    proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header Upgrade $http_upgrade;
    proxy_set_header Connection $callfs_connection;
    location / {
        proxy_pass http://$NODE;
    }""")
_NGINX_UPLOADS = Template("""\
    location ~ ^(/t/[^/]+)?/v1/uploads {
        proxy_pass http://$NODE;
        error_page 502 503 504 =423 @later;
    }
    location @later {
        add_header Retry-After 5 always;
        return 423;
    }""")


def s3_address(config: Config) -> HostPort:
    """Return where the proxy serves the S3 API. A second port needs no second name or certificate."""
    return HostPort(urlsplit(config.external_url).hostname or "", _S3_PORT)


def instructions(config: Config) -> Iterator[str]:
    """Yield the lines that tell the operator what to add to the proxy."""
    url = urlsplit(config.external_url)
    sites = [_site(HostPort(url.hostname or "", url.port or HTTPS_PORT), config.server.listen_addr)]
    if config.s3.listen_addr is not None:
        sites.append(_site(s3_address(config), config.s3.listen_addr))
    yield "For Caddy, add this to the Caddyfile, and reload it:\n"
    for site in sites:
        yield _CADDY.safe_substitute(site)
    yield "\nFor nginx, save this as /etc/nginx/conf.d/callfs.conf with your certificate's paths, and reload it:\n"
    yield _NGINX_MAP
    for site in sites:
        yield _NGINX.safe_substitute(site)
        if site is sites[0]:
            yield _NGINX_UPLOADS.safe_substitute(site)
        yield "}"
    yield ""


def _site(public: HostPort, listen_addr: str) -> dict[str, object]:
    return {
        "SITE": str(public).removesuffix(f":{HTTPS_PORT}"),
        "HOST": public.host,
        "PORT": public.port,
        "NODE": urlsplit(default_base_url(listen_addr, "http")).netloc,
    }
