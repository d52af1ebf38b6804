"""
A model of two-way sync: three laptops and a server, whose users work while the real engine runs.

``world.py`` has the scheduler and the rules, ``server.py`` and ``disk.py`` the two sides in memory, ``memory.py``
the events that only they support, and ``real.py`` the same world on a real node and real directories.
``watching.py`` runs the laptops as ``--watch --notify`` does.
``guards.py`` lists the guards that the model must miss if they are removed.
"""
