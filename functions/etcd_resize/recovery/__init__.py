"""Repair or restore a cluster, starting from a snapshot or from the data of one of its members.

``procedure`` applies the phases, and ``sources`` chooses the data of a repair. The rules are in ``planning.recovery``.
"""
