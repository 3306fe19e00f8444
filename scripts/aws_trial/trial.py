"""Run the commands that a user runs, probe the open questions, and record how AWS behaves.

The trial uses the same environment variables and profile as sam and boto3, so it treats the playground like any
other account.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

from botocore.exceptions import ClientError

from etcd_resize.aws.queries import list_domain_records
from etcd_resize.engine.admission import FALLBACK_WARNING
from etcd_resize_cli.cloud.cloudformation.stacks import fetch_processed_template
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.deployment.release_template import get_parameter_defaults
from playground.client.account import PlaygroundError
from playground.host import tools
from scripts.aws_trial import capacity
from scripts.aws_trial.context import CLIENT_TEMPLATE, TRIAL_DIR, TrialContext
from scripts.aws_trial.observations import Probe
from scripts.aws_trial.resources import (
    CLIENT_STACK_NAME,
    DESCRIPTIONS_STACK_NAME,
    KEYS_STACK_NAME,
    NETWORK_STACK_NAME,
    PROBES_NAME,
)
from scripts.aws_trial.subjects import (
    alarms,
    credential_expiry,
    descriptions,
    dns,
    drift,
    ec2_instances,
    event_dates,
    kms_keys,
    lambda_functions,
    nested_change_sets,
    permissions,
    quotas,
    readme_route,
    secrets_manager,
    snapshots,
    ssm_parameters,
    stack_operations,
    unlisted_instance,
    workload,
)
from scripts.aws_trial.subjects.ssm_parameters import PARAMETER_VALUE


class Trial(TrialContext):
    """The phases of a trial, in their order."""

    def run(self) -> None:
        """Run all phases and record the observations in ``facts``. Clean up afterwards, even after an error."""
        remaining = self.account.get_seconds_until_credentials_expire()
        lifetime = f"{remaining / 60:.0f} minutes" if remaining else "no expiry"
        self.facts.credentials = f"`{self.account.credentials_source}`, {lifetime}"
        self.resources.record_initial_state()
        try:
            self._run_phases()
        finally:
            self._clean_up()

    def _clean_up(self) -> None:
        """Delete what the trial created, and record the leftovers and the stack events. Ignore Ctrl-C meanwhile."""
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)
        with self.time_phase("clean up"):
            self.echo("Ctrl-C is ignored until the cleanup has finished.")
            self.facts.leftover_resources = self.resources.delete_all()
            self.facts.purge_failures = self.resources.purge_failures
        events = self.resources.collect_events(self.cluster_name, CLIENT_STACK_NAME, NETWORK_STACK_NAME)
        self.facts.events = [event for event in events if event not in self.express_events]

    def _run_phases(self) -> None:
        self.account.create_bucket(self.resources.bucket, self.account.region)
        with self.time_phase("create the service role"):
            role_arn = self.run_command("role", *self.resources.role_options).split()[1]
        network = self._find_or_create_vpc_and_get_parameters()
        subnets = network["SubnetIds"].split(",")
        credential_expiry.start_credential_expiry_probe(self)
        with self.time_phase("probe AWS"):
            with self.skip_if_forbidden(Probe.UNLISTED_INSTANCE):
                unlisted_instance.start_unlisted_instance_probe(self, role_arn, network["VpcId"], subnets[0])
            self._run_probes()
        self._create_cluster_and_client(network)
        self._operate_cluster(subnets)
        with (
            self.skip_if_forbidden(Probe.OTHER_VPC),
            self.time_phase("associate another VPC, and add a tag"),
        ):
            dns.probe_manual_zone_association(self)
        lambda_functions.measure_cold_and_warm_start_times(self)
        alarms.observe_alarm_history(
            self, self.account.get_physical_ids(self.cluster_name)["Watch/HealthSilentAlarm"]
        )
        with self.time_phase("change the type of a resource"):
            stack_operations.try_resource_type_change(self)
        self.facts.access_denials = permissions.find_logged_access_denials(self)
        self.facts.fallback_count = len(self.search_log("resize", f'"{FALLBACK_WARNING}"'))
        with self.time_phase("delete resources, and repair"):
            drift.detect_and_repair_deletions(self, drift.delete_stack_resources_to_cause_drift(self))
        # These three probes come late, because a failure could leave the cluster or its client unusable.
        with self.time_phase("execute a change set with nested stacks"):
            nested_change_sets.probe_nested_change_set(self)
        with self.time_phase("replace the member in express mode"):
            stack_operations.probe_express_mode(self)
        with self.skip_if_forbidden(Probe.REPEATED_SUBNET):
            client_function = self.account.get_outputs(CLIENT_STACK_NAME)["Client"]
            self.facts.repeated_subnet = lambda_functions.probe_repeated_subnet(
                self.account.client("lambda"), client_function
            )
        credential_expiry.finish_credential_expiry_probe(self)
        with self.time_phase("delete the cluster"):
            self.resources.remember_stack_ids()
            # Both stacks wait for Lambda to release its network interfaces, so they are deleted concurrently.
            self.account.client("cloudformation").delete_stack(StackName=CLIENT_STACK_NAME)
            self.run_command("delete", "--yes")
        stack_operations.record_parents_of_deleted_stacks(self)
        unlisted_instance.finish_unlisted_instance_probe(self)

    def _create_cluster_and_client(self, network: Mapping[str, str]) -> None:
        """Deploy a cluster of one member, and a Lambda function that writes to it from inside the VPC."""
        with self.time_phase("create a cluster of one member"):
            parameters = {"ClusterSize": "1", **network}
            if self.takes_readme_route:
                readme_route.create_cluster(self, parameters)
            else:
                self.run_command("deploy", *(f"{name}={value}" for name, value in parameters.items()))

            summary = self.account.client("cloudformation").get_template_summary(StackName=self.cluster_name)
            self.facts.resource_types = summary.get("ResourceTypes", [])
            template = fetch_processed_template(self.account, self.cluster_name)
            self.facts.template_types = [resource["Type"] for resource in template["Resources"].values()]
            self.facts.template_metadata = template.get("Metadata", {}).get("EtcdResize", {})
        with self.time_phase("create a client in the VPC"):
            program = (TRIAL_DIR / "client.py").read_text(encoding="utf-8")
            self.account.create_stack(
                CLIENT_STACK_NAME,
                CLIENT_TEMPLATE,
                {"Program": program, "VpcId": network["VpcId"], "SubnetIds": network["SubnetIds"]},
            )
            self.facts.noecho_output = self.account.get_outputs(CLIENT_STACK_NAME)["Secret"]

    def _operate_cluster(self, subnets: Sequence[str]) -> None:
        """Grow, restore, shrink and replace the cluster, and count the keys that it has afterwards."""
        size = self.facts.peak_size = self.layout.peak_size
        if size < capacity.MAX_MEMBERS:
            self.record_skip(
                Probe.THREE_MEMBERS, f"the vCPU quota has room for only {size} {self.layout.instance_type}"
            )
        initial_names = self.account.get_dns_endpoints(self.cluster_name)
        with workload.write_keys_in_background(self), self.time_phase(f"1 to {size} members"):
            if self.takes_readme_route:
                readme_route.deploy_parameters(self, {"ClusterSize": str(size)})
            else:
                self.run_command("resize", str(size))
        ec2_instances.record_instance_attributes_and_volumes(self)
        with self.skip_if_forbidden(Probe.QUOTA):
            quotas.observe_quota_and_image_size(self)
        with self.time_phase("read the logs"):
            for source in ("resize", "etcd-2"):
                # The report shows the failure, and no later phase needs the logs.
                with suppress(PlaygroundError):
                    self.run_command("logs", source)
        snapshots.take_and_restore_snapshot(self)
        with workload.write_keys_in_background(self):
            with self.time_phase(f"{size} members to 1"):
                self.run_command("resize", "1")
            ec2_instances.probe_ec2_responses_for_terminated_instances(self)
            with self.time_phase("replace the member with sam"):
                # The list repeats a subnet, as it can after `etcd-resize replace --zone`.
                self.replace_members_with_sam(f"SubnetIds={','.join([*subnets, subnets[0]])}")
        self.facts.keys_found = workload.count_keys(self)
        self.facts.keys_found_by_name = (
            workload.invoke_client(self, seconds=0, endpoints=initial_names)["count"] if initial_names else 0
        )
        outputs = self.account.get_outputs(self.cluster_name)
        route53, zone, domain = self.account.client("route53"), outputs["HostedZoneId"], outputs["Domain"]
        self.facts.dns_rewrite = dns.probe_dns_rewrite(route53, zone, domain)
        records = list_domain_records(route53, zone, domain)
        self.facts.soa_ttls = [record["TTL"] for record in records if record["Type"] == "SOA"]

    def _run_probes(self) -> None:
        """Test the behaviours of AWS that need no cluster, and record the responses in ``facts``.

        This creates an SSM parameter, temporary secrets and the stacks of descriptions.yaml, keys.yaml and probes.yaml.
        """
        lambda_, ssm, facts, bucket = (
            self.account.client("lambda"),
            self.account.client("ssm"),
            self.facts,
            self.resources.bucket,
        )
        facts.one_vcpu_types = quotas.get_vcpus_and_memory_by_instance_type(
            self.account.client("ec2"), [capacity.ONE_VCPU_TYPE]
        )
        with self.skip_if_forbidden(Probe.SECRETS):
            # The name of a deleted secret stays reserved for a while, so each probe uses a new one.
            secrets, prefix = self.account.client("secretsmanager"), f"{PROBES_NAME}-{time.time_ns()}"
            facts.empty_secret = secrets_manager.probe_secret_without_value(secrets, f"{prefix}-empty")
            facts.reused_secret_token = secrets_manager.probe_secret_request_token_reuse(
                secrets, f"{prefix}-token"
            )
            facts.scheduled_secret = secrets_manager.probe_secret_scheduled_for_deletion(
                secrets, f"{prefix}-deleted"
            )
        with self.skip_if_forbidden(Probe.DESCRIPTIONS):
            self.account.create_stack(
                DESCRIPTIONS_STACK_NAME, TRIAL_DIR / "descriptions.yaml", {"Value": "first", "Bucket": bucket}
            )
            facts.dated_events = event_dates.probe_event_dates(self.account, DESCRIPTIONS_STACK_NAME, bucket)
            facts.descriptions = descriptions.probe_descriptions(self.account, DESCRIPTIONS_STACK_NAME)
        with self.skip_if_forbidden(Probe.KMS_KEY):
            self.account.create_stack(KEYS_STACK_NAME, TRIAL_DIR / "keys.yaml", {})
            kms_keys.probe_default_key(self.account, KEYS_STACK_NAME, facts)
        with self.skip_if_forbidden(Probe.PROBE_STACK):
            self.resources.create_parameter(PARAMETER_VALUE)
            self.account.create_stack(
                PROBES_NAME, TRIAL_DIR / "probes.yaml", {"Bucket": bucket, "Doomed": PROBES_NAME}
            )
            function, cloudformation = (
                self.account.get_outputs(PROBES_NAME)["Probe"],
                self.account.client("cloudformation"),
            )
            facts.presigned = permissions.probe_presigned_upload_statuses(lambda_, function, bucket)
            with suppress(ClientError):  # The report shows that the upload has failed.
                facts.etag_is_md5 = snapshots.probe_etag_of_presigned_upload(
                    self.account.client("s3"), bucket
                )
            facts.sandbox = lambda_functions.probe_lambda_sandbox(lambda_, function)
            facts.validation_reasons = stack_operations.probe_early_validation(
                cloudformation, PROBES_NAME, bucket
            )
            if self._is_aws:
                facts.timeout_log = alarms.probe_metric_filter_on_lambda_timeout(
                    lambda_, self.account.client("logs"), function
                )
            facts.memory_refusal = lambda_functions.probe_lambda_memory_limit_error(lambda_, function)
            facts.parameter_refusal = ssm_parameters.probe_update_after_deleting_ssm_parameter(
                cloudformation, ssm, PROBES_NAME, PROBES_NAME
            )
            # The following probes rely on the deletion of the SSM parameter by the previous one.
            facts.resolved_value = ssm_parameters.read_resolved_ssm_parameter_value(
                cloudformation, PROBES_NAME
            )
            public = get_parameter_defaults()["ImageId"]
            facts.invalid_parameters = ssm_parameters.probe_ssm_reports_parameters_invalid(
                ssm, PROBES_NAME, public
            )

    def _find_or_create_vpc_and_get_parameters(self) -> dict[str, str]:
        """Return the stack parameters that place the cluster in the default VPC, or in a new VPC if there is none."""
        default = {"Name": "is-default", "Values": ["true"]}
        vpc_arguments = []
        if not self.account.client("ec2").describe_vpcs(Filters=[default])["Vpcs"]:
            zones = networks.choose_zones_for_new_vpc(
                self.account, NETWORK_STACK_NAME, self.layout.instance_type
            ).removeprefix("Zones=")
            parameters = {"Range": self._vpc_cidr, "NatGateway": "off", "Zones": zones}
            self.account.create_stack(NETWORK_STACK_NAME, tools.ROOT / "network.yaml", parameters)
            vpc_arguments = [self.account.get_outputs(NETWORK_STACK_NAME)["VpcId"]]
        output = self.run_command("vpc", "--instance-type", self.layout.instance_type, *vpc_arguments)
        return dict(assignment.split("=", 1) for assignment in output.split())
