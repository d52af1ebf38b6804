"""
``callfs setup``: takes the installed service from its initial configuration to a server for other people.

- ``command``: the options, and the order of the work
- ``questions``: collects the answers from options, the terminal and the present state
- ``checks``: checks the answers against this machine
- ``settings``: computes the settings and the history policy for the answers, without I/O
- ``installation``: reads the present state of the service, and edits its configuration
- ``plan``: lists the changes, and applies them or rolls them back
- ``listener``: examines the running node through its listener
- ``backups``: hands over the backup directory, and previews the retention
- ``encryption``: provides the key file and its saved copy, and enables encryption
- ``logins``: saves the administrator's login
- ``systemd``: controls the units, and writes their drop-in file
"""
