"""Handle the custom resources of the function ``Provider``: ``settings``, ``member`` and ``cluster``.

The other modules have the steps that these call, and ``handlers.provider`` lists those for the rarer cases.
"""
