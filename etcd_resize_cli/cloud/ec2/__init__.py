"""Start and stop instances, and look after the parameter that names their image."""
