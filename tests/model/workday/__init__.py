"""
The model test of a team's working day. It runs seeded days of ordinary work against a real daemon.

- ``server``: starts the daemon without the waits that a single process does not need
- ``clock``: skips time on that daemon
- ``office``: the users of one day, and the front ends through which they act
- ``oracle``: the expected tree, readers and history, computed without the product's code
- ``checks``: compares the server with the oracle
- ``player`` and ``replay``: send the requests of a real program, and check the server after each
- ``work``, ``programs``, ``sessions``, ``sharing``, ``members``, ``publishing`` and ``recovery``: the steps
- ``shortages``: the steps in which the disk or a quota is full
- ``second_site``: keeps a copy of the share during the day
- ``day``: chooses the steps
"""
