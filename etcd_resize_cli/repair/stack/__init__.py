"""Make a damaged stack accept updates again."""
