"""Tests of callfs.web.server.http3."""
