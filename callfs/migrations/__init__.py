"""
Converts the data of older formats. No other package knows an old format or a release.

Each module or subpackage serves one other package, which calls it when it opens or decodes stored data. It counts
as a part of that package in the rules for imports.
"""
