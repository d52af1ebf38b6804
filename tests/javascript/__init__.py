"""Lint and type checks of the JavaScript files."""
