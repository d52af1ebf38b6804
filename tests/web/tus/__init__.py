"""Tests of callfs.web.tus."""
