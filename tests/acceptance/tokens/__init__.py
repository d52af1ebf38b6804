"""Tokens for browsers, against real daemons."""
