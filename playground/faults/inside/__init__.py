"""Hold the `sitecustomize` module, which Python loads because this folder is on the function's PYTHONPATH."""
