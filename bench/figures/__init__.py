"""Turn samples and logs into figures, and write them into the page of benchmarks."""
