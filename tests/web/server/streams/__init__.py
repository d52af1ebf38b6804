"""Tests of callfs.web.server.streams."""
