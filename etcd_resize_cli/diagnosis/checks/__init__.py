"""Check a situation for one kind of trouble each, and yield the findings. This package does no I/O.

To add a check to ``status``, follow the example of ``check_snapshot_age_limit``:

1. Read the facts from the ``Situation``. Give a parameter its name and type in ``stack_parameters.py``. A stack of the
   previous release can lack a parameter, which must not cause a finding.
2. Yield a ``Finding`` in the module of its subject. The default severity, ``PROBLEM``, makes ``status`` exit with 1,
   which fails users' pipelines. A ``WARNING`` does not. If a command always fixes the finding, add an action from
   ``diagnosis/actions.py``, which ``status`` prints after "Next:".
3. Call the check in ``ranking.py``: from ``_run_checks`` if something is wrong now, or from
   ``_run_configuration_checks`` if it is a risk in the configuration, as in the example.
4. Test it through the command, as ``checks/test_stack.py`` does. Also follow the remedy, and assert that the finding
   ends.
"""
