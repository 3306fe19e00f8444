"""Hold the code of the command that exists only for stacks of earlier releases.

Each module names the release that needs it, and can be deleted when the command no longer supports that release:

    data_gate            0.16 and earlier: judge the data that a repair or restore would discard
    role_revision        0.6 and earlier: infer the required revision of the service role
    upload_permission    0.6: check a permission that the functions test too late in a restore

The following special cases cannot be separated. Each is a branch of code that current stacks use too.

- Release 0.2: ``cloud.cloudformation.stacks`` explains a missing output or function, and ``templates`` refuses to
  rebuild the settings.
- Release 0.4 and earlier: ``access.keys`` recognizes the old subject of the shared certificate.
  ``deployment.replacement`` toggles the replacement markers.
  ``repair.recovery`` refuses a recovery, and ``repair.state.state_writer`` skips an empty state.
- Release 0.5 and earlier: ``access.connection`` recognizes a certificate folder that records no account.
  ``repair.messages.confirmation`` and ``repair.recovery`` work without a recovery preview.
  ``cloud.functions.report_parser`` parses the messages in a health report.
- Release 0.6 and earlier: ``access.client_certificates`` treats the state of authentication as unknown.
- Release 0.8 and earlier: ``cloud.network.dns_records`` deletes records in a separate change, which the old operators'
  policy denies. ``diagnosis.checks.members`` detects an outdated ``EtcdVersion`` itself. ``diagnosis.checks.ownership``
  and ``subcommands.restore`` recognize a stack that has disowned its cluster. ``cloud.functions.report_parser``,
  ``diagnosis.checks.divergence``, ``diagnosis.checks.quorum`` and ``subcommands.stack_changes`` handle a split brain
  that the old functions do not examine. ``deployment.parameters`` removes punctuation from ``EtcdOptions``.
- Release 0.12 and earlier: ``deletion.forecast`` predicts what the older functions do in a deletion.
- All releases: ``manual`` accepts the paths of pages that have moved.
- Any release that lacks a feature: ``cloud.cloudformation.stacks``, ``deployment.terraform`` and
  ``diagnosis.output.prefixes`` ask the user to deploy the current release first.
"""
