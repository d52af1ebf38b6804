"""Speed and resource benchmarks, reported as ratios to a simple baseline on the same machine in the same run."""
