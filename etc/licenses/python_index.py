"""The source archives on the Python package index."""

import os

from pypi_simple import PYPI_SIMPLE_ENDPOINT, NoSuchProjectError, PyPISimple
from requests import RequestException

from etc.licenses.downloads import Unavailable
from etc.licenses.inventory import Source


def find_sdist(project: str, version: str) -> Source:
    """Return a release's source archive on the index in ``PIP_INDEX_URL``, or on the public one."""
    try:
        with PyPISimple(os.environ.get("PIP_INDEX_URL") or PYPI_SIMPLE_ENDPOINT) as index:
            files = index.get_project_page(project, timeout=60).packages
    except (NoSuchProjectError, RequestException) as error:
        raise Unavailable(f"The package index failed: {error}.") from None
    for file in files:
        if file.package_type == "sdist" and file.version == version:
            return Source(file.url, file.digests.get("sha256"))
    raise Unavailable("The package index has no source archive.")
