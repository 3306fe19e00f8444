"""Drive a stack and put load on its cluster: write continuously, read the keys back, and observe the members."""
