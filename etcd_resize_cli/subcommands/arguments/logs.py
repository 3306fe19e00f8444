"""Provide the arguments of ``etcd-resize logs``."""

from etcd_resize_cli.subcommands.logs import add_arguments

__all__ = ["add_arguments"]
