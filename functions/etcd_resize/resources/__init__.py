"""Handle the custom resources: ``settings``, ``member``, ``cluster``, and those in ``network``.

The first three belong to the function ``Provider``. The other modules have the steps that they call, and
``handlers.provider`` lists those for the rarer cases.
"""
