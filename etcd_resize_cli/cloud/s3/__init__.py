"""Access snapshots, the stored state and uploaded releases."""
