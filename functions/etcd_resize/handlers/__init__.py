"""Implement the Lambda functions, one in each module. ``entry`` maps the handler names of the templates to them."""
