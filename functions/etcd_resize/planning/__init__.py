"""The decisions: from what was seen, and what is wanted, to a plan that can be printed. PURE.

``resize``: the members become those of the stack's list. ``replacing``: when the stack replaces members by itself.
``housekeeping``: snapshots, defragmentation, another certificate authority. ``vpc``: names, and the S3 endpoint.
``users``: the databases that share an etcd. ``v2_api``: the upgrade to etcd 3.6. ``advertised``: the URLs of an
existing cluster. ``rules``: what keeps a cluster from being changed. They are etcd's own rules, and where they are not
obvious, the source is named.

No function here has a clock, a network or a log. Every function can be called again after every step, and says what is
left to do. So a repeated event, a second run and a crash in the middle all go the same way.
"""
