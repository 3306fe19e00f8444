"""Plan the work between two resizes: snapshots, defragmentation, CA rotation, restarts and saved logs."""
