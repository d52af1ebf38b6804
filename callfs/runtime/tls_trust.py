"""The CAs of :mod:`callfs.runtime.trust_store`, as a trust root for Twisted."""

from contextlib import suppress

from OpenSSL import SSL
from twisted.internet.ssl import OpenSSLDefaultPaths

from callfs.runtime.trust_store import locations


class SystemTrust(OpenSSLDefaultPaths):
    """The trust root of every connection that has no CA file of its own."""

    def _addCACertsToContext(self, context: SSL.Context) -> None:
        # This is the only method of Twisted's interface for trust roots.
        file, directory = locations()
        if file is None and directory is None:
            context.set_default_verify_paths()
        if file is not None:
            with suppress(SSL.Error):  # the ssl module also ignores an unusable file
                context.load_verify_locations(file)
        if directory is not None:
            context.load_verify_locations(None, directory)
