"""Tests of the S3 front end that need no daemon."""
