"""Guard the instances of a stack that is being deleted, and clean up in a cluster that it leaves."""
