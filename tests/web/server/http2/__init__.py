"""Tests of callfs.web.server.http2."""
