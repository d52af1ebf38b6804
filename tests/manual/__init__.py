"""The commands and configuration blocks of the README and the manual, run as printed."""
