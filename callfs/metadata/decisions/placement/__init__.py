"""Decisions that change where a file's content is stored: relocation, replicas and shard repair."""
