"""Decisions that change the directory tree: create, remove, move, attributes and WebDAV locks."""
