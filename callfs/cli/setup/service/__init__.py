"""
Installs the service, or moves it to the program that is running. The rest of ``callfs setup`` then configures it.

- ``program``: where this program is installed, and whether a service may run it
- ``system_files``: the users, the directories and the first configuration, also for the Debian package
- ``unit_files``: the units in ``units`` as they are installed
- ``sudo_path``: links the command where sudo finds it
- ``journal``: replaces files and links, and can undo that
- ``upgrade``: saves the metadata before a new version opens it, and restores it if that version fails
- ``plan``: lists the changes, applies them, and returns to the previous program if the service does not start
"""
