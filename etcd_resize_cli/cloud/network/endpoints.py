"""Read the endpoints that the command gives to clients, and warn if a replacement would invalidate them."""

from __future__ import annotations

from etcd_resize.model.urls import is_ip_address, parse_host
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.terminal.output import print_to_stderr

CHANGING_ADDRESSES_WARNING = (
    "A member's IP address changes with each replacement, including an automatic one. A client that knows only the"
    " old addresses then loses etcd."
)


def get_endpoints_and_warn_about_addresses(stack: Stack) -> str:
    """Return the stack's client URLs, separated by commas. Warn on stderr if any of them has an IP address."""
    endpoints = stack.get_output("ClientEndpoints")
    if warning := describe_address_endpoints(endpoints, stack.outputs.get("Domain", "")):
        print_to_stderr(f"Warning: {warning}")
    return endpoints


def describe_address_endpoints(endpoints: str, domain: str) -> str:
    """Return a warning about the IP addresses among the endpoints, or an empty string if all have DNS names.

    ``domain`` is empty if the stack creates no DNS names.
    """
    hosts = [parse_host(url) for url in endpoints.split(",")]
    addresses = [host for host in hosts if is_ip_address(host)]
    if not addresses:
        return ""

    if not domain:
        remedy = "To get DNS names, set the stack's parameter Domain"
    elif len(addresses) < len(hosts):
        remedy = "Only this stack's own members have DNS names"
    else:
        remedy = f"To get DNS names, make sure that {domain} resolves in the VPC, and update the stack"
    return (
        f"the endpoints contain IP addresses ({', '.join(addresses)}). {CHANGING_ADDRESSES_WARNING} {remedy}."
        " See etcd-resize help clients."
    )
