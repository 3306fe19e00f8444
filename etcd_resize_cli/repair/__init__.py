"""What brings a cluster, its stack or its stored state back."""
