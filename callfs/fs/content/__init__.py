"""Reading and writing of file content: access checks, staging, commit and publication."""
