"""Run random histories of stack updates and faults. `make histories` runs them in the playground.

parameters.py  lists the values of the settings, and the parameters that are not drawn
changes.py     defines what a user changes in an update
injections.py  defines when the faults of `FaultWorld` strike an update
schedules.py   fires the stack's schedules in the middle of an update
generation.py  derives a history from a seed, without any I/O
advice.py      follows the commands that `etcd-resize status` prints
runner.py      runs a history on one stack, and applies the fault table's checks after each step
"""
