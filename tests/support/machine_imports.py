"""Imports the plugins and other modules that the programs of a test machine would otherwise load at each start."""

import importlib

import apprise
from twisted.application.service import IServiceMaker
from twisted.plugin import getPlugins

for name in ("twisted.scripts.twistd", "callfs.tap", "callfs.daemon.twistd"):
    importlib.import_module(name)
list(getPlugins(IServiceMaker))
apprise.Apprise().details()
