"""Plan the DNS records and the route to S3, and check hosted zones and URLs before a change.

The checks of a running cluster's DNS names are in ``planning.health.dns_check``.
"""
