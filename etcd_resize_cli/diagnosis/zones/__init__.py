"""Check how the members are spread over availability zones, and detect zones that have failed."""
