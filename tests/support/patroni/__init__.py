"""Run real Patroni clusters, and act as their operator."""
