"""Define the arguments of the subcommands, each in the module of its name.

A module has a function ``add_arguments``. It may also have a function ``check_usage``, which checks what argparse
cannot. A subcommand without arguments of its own has no module here.

Each Tab imports one of these modules, so they must not import boto3, or the code that runs the subcommand.
"""
