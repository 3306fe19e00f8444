# The Makefile includes this file. docs/contributing/benchmarks.md has the results on which the manual relies.

##@ Benchmarks

.PHONY: bench
bench: tools ## time adding members and restores, compared with plain scripts, and compare sam with etcd-resize; 15 to 40 minutes, on an idle machine
	@$(PY) -m bench $(OPTIONS)

.PHONY: bench-page
bench-page: .venv/stamp ## write the figures of the last make bench into docs/contributing/benchmarks.md
	@$(PY) -m bench.figures.page

.PHONY: bench-commands
bench-commands: tools ## compare the calls and the times of the previews and the reading subcommands with the last release; 10 minutes, on an idle machine
	@$(PY) -m bench.diagnosis.commands $(OPTIONS)

.PHONY: bench-updates
bench-updates: tools ## compare a change of the instance type with a switch of Members, and another update with the last release; 5 minutes, on an idle machine
	@$(PY) -m bench.growth.updates

.PHONY: bench-list
bench-list: tools ## measure etcd-resize list for one cluster and for ten; 2 minutes
	@$(PY) -m bench.diagnosis.overview

.PHONY: bench-status
bench-status: tools ## compare etcd-resize status with the last release, and time it while three of seven members hang; 5 minutes
	@$(PY) -m bench.diagnosis.status $(OPTIONS)

.PHONY: bench-etcdctl
bench-etcdctl: tools ## compare a get through etcd-resize etcdctl with etcd-resize status, and time it with a dead member; 3 minutes
	@$(PY) -m bench.diagnosis.etcdctl $(OPTIONS)

.PHONY: bench-snapshot
bench-snapshot: tools ## measure the CPU time and memory of taking and listing snapshots; needs 25 GB of disk; 20 minutes, on an idle machine
	@$(PY) -m bench.snapshots.snapshot $(OPTIONS)

.PHONY: bench-snapshot-check
bench-snapshot-check: tools ## measure which snapshots the daily check can verify with 512 MB; needs 25 GB of disk (root)
	@$(PY) -m bench.snapshots.snapshot_check $(OPTIONS)

.PHONY: bench-prefix-restore
bench-prefix-restore: tools ## time the restore of 100,000 keys from a snapshot of 1 GB, compared with the manual way; needs 6 GB of disk
	@$(PY) -m bench.restores.prefix_restore $(OPTIONS)

.PHONY: bench-point-in-time
bench-point-in-time: tools ## time the restore of a prefix from a snapshot of 200 MB, with and without --before
	@$(PY) -m bench.restores.point_in_time $(OPTIONS)

.PHONY: bench-history
bench-history: tools ## compare the time and memory of history with a dry run of a restore, at 200 MB and at ten times the keys
	@$(PY) -m bench.restores.history $(OPTIONS)

.PHONY: bench-pauses
bench-pauses: tools ## measure how long etcd's hash checks and compactions hold writes; needs 8 GB of disk; 20 minutes, on an idle machine (root)
	@$(PY) -m bench.pauses $(OPTIONS)

.PHONY: bench-clients
bench-clients: tools ## measure what the client libraries of Go, Java, Node and Python see while the cluster changes; 35 minutes, on a quiet machine (root)
	@-$(MAKE) --keep-going client-libraries
	@$(PY) -m bench.libraries.client_libraries $(OPTIONS)

.PHONY: bench-patroni
bench-patroni: tools .tools/clients/stamp ## count the primaries that 300 Patroni clusters demote while their etcd changes; 15 minutes, on a quiet machine (root)
	@-$(MAKE) --keep-going etcd-versions
	@$(PY) -m bench.libraries.patroni --users $(CLUSTERS:%=--clusters %) $(OPTIONS)

.PHONY: bench-small-instance
bench-small-instance: tools .tools/clients/stamp ## measure the memory and CPU use of members with the settings of a t4g.micro under 300 Patroni clusters; 10 minutes (root)
	@$(PY) -m bench.sizing.small_instance $(CLUSTERS:%=--clusters %) $(OPTIONS)
