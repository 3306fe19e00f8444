"""Hold the code that exists only for the stacks, instances and stored objects of earlier releases.

Each module names the release that needs it, and can be deleted when upgrades from that release are no longer
supported:

    takeover           0.2 and earlier: migrate the stored records of the cluster
    dns_records        0.4 and earlier: leave the DNS records of existing members with CloudFormation
    base_user_data     0.4 and earlier: keep a ``BaseUserData`` that later releases would refuse
    recovery_record    0.5 and 0.6: derive the phase of the last recovery

This file must import nothing, because the function ``NetworkProvider`` loads it without the Lambda layer. The
command has its own package, ``etcd_resize_cli.compatibility``.

The following special cases cannot be separated. Each is a branch or a field of code that current stacks use too, or
needs the private methods of a class in a lower layer.

Release 0.2:

- ``aws.bucket`` reads the records that ``takeover`` migrates, and stores a member's response in the old format.
- ``certificates.importing`` keeps the old keys of the stored CA, so that an upgrade can be rolled back.
- ``cloudformation.request`` accepts the Delete of ``VOTER_RESOURCE_TYPE``.
- ``cloudformation.user_data_parts`` does not split UserData that this release returned in one piece.
- ``model.specs.CRL_ETCD_KEY`` is the key from which its instances read the revocation list.
- ``maintenance.renewal`` and ``planning.access.clients`` allow for instances that report and receive no certificates.
- ``planning.network.dns`` lets the rollback of the update from this release delete the DNS records of the voters.
- ``resources.member`` supplies ``RootDevice``, and ``resources.cluster`` protects the instances again.

Release 0.4 and earlier:

- ``certificates.issuing`` replaces a shared client certificate that has a common name.
- ``handlers.network`` keeps the public addresses of existing members.
- ``planning.network.vpc`` replaces or adopts the S3 endpoint that was a resource of the stack.
- ``resources.settings.markers`` and ``planning.replacement.markers`` derive the replacement markers, which were not
  stored.
- ``instance.agent`` tolerates a negative exit count, and ``instance.instance_files`` ignores ineffective options.
- ``planning.recovery.plans`` refuses to recover instances that have no command to stop etcd.
- ``etcd.proxy_operations`` omits the argument ``alarm``, which the old proxy function does not know.

Release 0.5 and earlier:

- ``cloudformation.request`` does not store ``RestoreLeases`` while it has its default value.
- ``etcd.proxy_operations`` omits the argument ``drain``, and ``handlers.etcd_proxy`` also returns each error as text.
- ``engine.executor`` does not drain old instances, and ``recovery.preparation`` does not ask them for their data.
- ``planning.recovery.snapshot_lineage`` estimates when the last recovery has started.
- ``maintenance.report`` also lists the problems as sentences, and ``model.plan`` keeps the format of the logged plan,
  because the old command parses both.

Release 0.6 and earlier:

- ``handlers.network`` and ``planning.maintenance.check_memory`` keep the old default of ``SnapshotCheckMemory``.
- ``instance.agent`` sends unsigned commands to old agents, and ``instance.agent_status`` parses their status. For
  them, every command contains a certificate and the revocation list, and new CAs come with a voucher.
- ``planning.access.clients`` keeps the revocation list short enough for old agents.

Release 0.7 and earlier:

- ``engine.adoption.ca_import`` records that the members with which this release has joined a cluster accept peers of
  any name.
- ``etcd.proxy_operations`` omits the argument ``required_index``, which the old proxy function rejects.
- ``handlers.network`` accepts a template without the property ``SubnetIds``.
- ``model.health.report`` infers from a member's version that it has answered.

Release 0.8 and earlier:

- ``handlers.network`` keeps the physical ID of ``Custom::EtcdNames``, so that the cleanup of the update does not
  delete the DNS records.
- ``model.records`` lists a member in ``dns_names`` only once the template does. The update from this release therefore
  withdraws no address, which its function could not publish again in a rollback.
- ``model.records`` stores a snapshot's hash, which this release requires, in a form that it never compares.
- ``model.restart_lock`` keeps the only field that this release reads. ``planning.maintenance.restarts`` restarts no
  serving member during an update, because this release removes members without the lock.
- ``model.health.report`` distinguishes members that agree from members that were not compared.
- ``resources.settings.preflight`` accepts an update that changes no member during a split brain, because the stack
  needs that update before it can save the members' data.
- ``engine.new_members`` completes stored settings that lack the name and the architecture of the image.

Release 0.10 and earlier:

- ``resources.settings.handler`` and ``resources.cluster`` keep the protection on in an update that turns it off and
  adds members, because the rollback of this release would leave their instances to the cleanup.

Release 0.12 and earlier:

- ``certificates.issuing`` rewrites the copies of the CA bundle that have the user's file as it was uploaded.
  ``instance.agent_status`` ignores the other text of that file, which stays on the existing instances.

All releases:

- ``model.records`` has a default for each field that an earlier release did not store, and ``@json_keys`` keeps the
  stored keys of renamed fields.
- ``entry.HANDLERS`` keeps the handler names that deployed templates use.
"""
