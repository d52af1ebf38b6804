"""Commands for routine operation: starting a server, managing users, locating files and diagnosing problems."""
