"""Query subnets, security groups and client endpoints, and compare and correct DNS records."""
