"""Tests of replicated writes, the reconciler and the scrubber."""
