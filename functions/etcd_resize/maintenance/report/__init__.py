"""Turn the observations of a health check into its report and its metrics. This package does no I/O."""
