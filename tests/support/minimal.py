"""The minimal configuration file, as the description of the product prints it."""

import yaml

MINIMAL_FILE = """\
server: {listen_addr: ":8443", protocol: http, external_url: "http://localhost:8443"}
auth:
  api_keys: ["my-secret-api-key-at-least-16-chars"]
  internal_proxy_secret: "my-internal-proxy-secret-16ch"
  single_use_link_secret: "my-link-secret-at-least-16ch!"
backend: {localfs_root_path: ./data}
metadata_store: {type: sqlite, sqlite_path: ./callfs.sqlite3}
dlm: {type: local}
instance_discovery: {instance_id: node-1}
"""
PRINTED_AUTH = yaml.safe_load(MINIMAL_FILE)["auth"]
PRINTED_KEY, PRINTED_INTERNAL = PRINTED_AUTH["api_keys"][0], PRINTED_AUTH["internal_proxy_secret"]
PRINTED_LINK_SECRET = PRINTED_AUTH["single_use_link_secret"]
