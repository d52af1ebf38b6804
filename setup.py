"""
Build in a temporary directory. All other settings are in ``setup.cfg``.

setuptools leaves files behind in the default ``build`` directory and includes them in the next wheel, even if that
wheel is for a different version.
"""

from tempfile import TemporaryDirectory

from setuptools import setup

with TemporaryDirectory() as directory:
    setup(options={"build": {"build_base": directory}})
