"""Maintain a cluster between deployments, with health reports, healing, snapshots and certificate renewal."""
