"""Implement the Lambda functions, one in each module. ``entry`` maps the handler names of the templates to them."""

import logging

# Lambda's default level is WARNING, which would hide the steps that a function takes.
logging.getLogger("etcd_resize").setLevel(logging.INFO)
