"""Define the subcommands of ``etcd-resize``, each in the module of its name.

A module has a function ``run``, which takes the account, the stack name and the parsed arguments, and returns the
exit status. Only ``help`` and ``completion`` have no ``run``, because they need no account. ``catalog`` declares the
name and the traits of each subcommand, and the package ``arguments`` defines its arguments.

argparse's ``Namespace`` does not leave this package. ``inputs`` converts it into typed values.

The modules load boto3, which is slow. Only the one that runs is imported, so ``--help`` and Tab do not wait.
"""
