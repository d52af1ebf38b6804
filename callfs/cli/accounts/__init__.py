"""The commands for users, groups and keys."""
