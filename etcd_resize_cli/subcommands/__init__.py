"""Define the subcommands of ``etcd-resize``, each in the module of its name.

A module has a function ``run``, which takes the account, the stack name and the parsed arguments, and returns the
exit status. If the subcommand has arguments of its own, the module also has a function ``add_arguments``. Only
``help`` and ``completion`` have no ``run``, because they need no account. ``catalog`` declares the name and the traits
of each subcommand.

argparse's ``Namespace`` does not leave this package. ``inputs`` converts it into typed values.

The modules load boto3, which is slow. Only the chosen one is imported, so ``etcd-resize --help`` does not wait.
"""
