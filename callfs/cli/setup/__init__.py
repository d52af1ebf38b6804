"""
``callfs setup``: takes the installed service from its initial configuration to a server for other people.

- ``command``: the options, and the order of the work
- ``options``: the given options, and their conflicts
- ``service``: installs or upgrades the service, before all else
- ``prompts``: asks on the terminal, and keeps the answers of a failed attempt
- ``questions``: collects the answers from options, the terminal and the present state
- ``checks``: checks the answers against this machine
- ``settings``: computes the settings and the history policy for the answers, without I/O
- ``installation``: reads the present state of the service, and edits its configuration
- ``step``: one change of a plan
- ``plan``: lists the changes, and applies them or rolls them back
- ``listener``: examines the running node through its listener
- ``firewall``: finds the node's ports that firewalld closes
- ``data_disk``: opens the service's sandbox for data on a separate disk
- ``backups``: hands over the backup directory, and previews the retention
- ``encryption``: provides the key file and its saved copy, and enables encryption
- ``recovery_file``: reads and writes the file that opens the settings in the backups
- ``offsite``: asks for, creates and reads the restic repository
- ``notifications``: asks for the URLs of the receivers
- ``proxy``: writes the blocks for Caddy and nginx
- ``restore``: puts a backup in place before the plan runs
- ``summary``: the closing lines
- ``logins``: saves the administrator's login
- ``systemd``: controls the units, and writes their drop-in file
"""
