"""Find the remedy for an error of AWS, or for a service role that lacks a permission."""
