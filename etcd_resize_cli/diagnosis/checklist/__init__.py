"""Decide whether a cluster is ready for production, for ``etcd-resize status --checklist``.

``observation`` reads the facts, ``checks`` turns them into items, and ``output`` formats these. To add an item, add its
function to ``checks.CHECKS``, and its name to the section on JSON in scripts/pages/commands.md.in.
"""
