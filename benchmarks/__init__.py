"""
Speed and resource benchmarks, reported as ratios to a simple baseline on the same machine in the same run.

``python -m benchmarks --help`` lists them, and ``python -m benchmarks.sizes`` compares stores of different sizes.
All servers, including all cluster nodes, run on loopback and are removed afterward. nginx runs one worker per core,
and CallFS runs one process unless a benchmark sets ``server.workers``.
"""
