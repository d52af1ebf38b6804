"""Tests of the findings and their advice."""
