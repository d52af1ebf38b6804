"""The routes for users, groups and keys."""
