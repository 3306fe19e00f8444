"""Provide the arguments of ``etcd-resize samconfig``."""

from etcd_resize_cli.subcommands.samconfig import add_arguments

__all__ = ["add_arguments"]
