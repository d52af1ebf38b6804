"""The ``twistd callfs`` command. This directory has no ``__init__.py`` because many projects' plugins share it."""

from twisted.application.service import ServiceMaker

callfs = ServiceMaker("CallFS", "callfs.tap", "A self-hosted file server.", "callfs")
