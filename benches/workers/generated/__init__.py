"""Polling workers that are drawn from a seed, and an oracle that knows their tables of faults."""
