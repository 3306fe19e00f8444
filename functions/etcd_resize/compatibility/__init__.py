"""Hold the code that exists only for stacks, instances and commands of earlier releases."""
