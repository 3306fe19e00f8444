"""Handle the custom resources of the function ``Provider``, one in each module."""
