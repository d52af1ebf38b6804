"""Tests of the S3 API against real daemons."""
