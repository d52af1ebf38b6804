"""Tests of authentication that need no protocol."""
