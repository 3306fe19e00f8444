"""Provide the default for the hooks of those fakes that are sent to other processes."""


def do_nothing(*_: object) -> None:
    """Ignore the call. Unlike a lambda, this function can be pickled."""
