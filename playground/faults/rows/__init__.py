"""Define the fault scenarios by subject. Each module lists its scenarios in ``FAULTS``."""
