"""Run the whole ``etcd-resize`` command against one fake AWS account, which answers behind botocore.

- ``fake_account`` is the entry point. It routes each call to one of the ``services``.
- ``session``, ``timing`` and ``terminal`` replace the edges of the command.
- ``clusters``, ``deletable_cluster``, ``simulated_cluster`` and ``damaged_cluster`` put a cluster into the account.
- ``advice`` runs the commands that ``status`` advises.

The account evaluates no template and no IAM policy. The playground does that.
"""
