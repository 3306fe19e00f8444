# One task a target. `make` alone lists them. Everything lands in .venv, .tools, .playground and build; nothing needs
# an activated environment. PYTHON=/path/to/python3 picks the interpreter, ETCD_VERSION=3.7.4 the etcd of the
# tests and of process machines. MACHINES=container boots Debian instead (root, Linux); the trees it boots lie in the
# user's cache. DEMO=replace or DEMO=upgrade shows something else than a resize. The playground finds a free port, or
# takes PORT=4567. OPTIONS='--network 127.90' hands the demo and the playground further options.

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory

INSTALLER := .tools/uv/bin/uv
PY  := .venv/bin/python
SAM := .tools/sam/bin/sam
PREPACK := .tools/sam/bin/python -m scripts.prepack
ETCD = $$(cat .tools/python) -m scripts.tools.etcd
SOURCES := etcd_resize_cli functions layers playground tests scripts bench
TEMPLATES := template.yaml member.yaml watch.yaml network.yaml role.yaml $(wildcard examples/*.yaml)
OLDER_PATRONIS := patroni-3.0.2 patroni-4.0.6
LOCKS := layers/requirements layers/certificates $(addprefix requirements/,bootstrap build wheel dev sam cloud aws checks proto runtime clients go $(OLDER_PATRONIS))
MACHINES := process
DEMO := resize
# Empty here, so that a variable of this common name in the environment has no effect.
ACCOUNT =
CHOSEN = $(PORT:%=--port %) $(OPTIONS)
ENVIRONMENTS := .venv/stamp .tools/sam/stamp .tools/cloud/stamp .tools/aws/stamp

export SAM_CLI_TELEMETRY := 0
# uv then also trusts the authority of a company's proxy.
ifneq ($(wildcard /etc/ssl/certs/ca-certificates.crt),)
export UV_SYSTEM_CERTS ?= 1
endif
export UV_PYTHON_DOWNLOADS := never
# Compiled modules are kept, whatever the environment says. Otherwise each run of the tests compiles every package again.
export PYTHONDONTWRITEBYTECODE :=
export PYTHON

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "%-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# ---- what the project needs ----

.PHONY: tools
tools: $(ENVIRONMENTS) .tools/etcd/stamp ## fetch what the project needs: Python packages, sam, aws, etcd
	@test -z "$(ETCD_VERSION)" || $(ETCD) $(ETCD_VERSION)
	@test -z "$(PYTHON)" || test "$$($(PYTHON) -V)" = "$$($(PY) -V)" || \
		{ echo "tools: this checkout has $$($(PY) -V). To install everything with another one, type make clean first" >&2; exit 1; }

.PHONY: etcd-versions
etcd-versions: .tools/etcd/stamp ## fetch or build every etcd that the tests need
	@$(ETCD) versions

.PHONY: judges
judges: $(addprefix .tools/,$(addsuffix /stamp,ignition podman runtime clients $(OLDER_PATRONIS))) ## fetch Ignition, podman, Lambda's runtime and Patroni, which judge in the tests

.PHONY: terraform
terraform: .tools/terraform/stamp ## fetch OpenTofu and the AWS provider for the tests, if micromamba is there

.PHONY: kubernetes
kubernetes: .tools/kubernetes/stamp ## fetch kube-apiserver and kubeadm for the tests, if micromamba is there

.tools/terraform/stamp .tools/kubernetes/stamp: scripts/tools/conda.sh
	@sh $< $(notdir $(@D))

$(INSTALLER): scripts/tools/bootstrap.sh requirements/bootstrap.txt
	@sh scripts/tools/bootstrap.sh

.venv/stamp: requirements/dev.txt
.tools/sam/stamp: requirements/sam.txt scripts/etcd-resize.sh scripts/sam.sh
.tools/cloud/stamp: requirements/cloud.txt
.tools/aws/stamp: requirements/aws.txt
.tools/checks/stamp: requirements/checks.txt
.tools/proto/stamp: requirements/proto.txt
.tools/clients/stamp: requirements/clients.txt
$(OLDER_PATRONIS:%=.tools/%/stamp): .tools/%/stamp: requirements/%.txt
.tools/system/stamp: requirements/dev.txt

# How far `make tools` is; the others are not among them.
.venv/stamp: PART = 1 of 5, 
ifneq ($(MAKECMDGOALS),build)
.tools/sam/stamp: PART = 2 of 5, 
endif
.tools/cloud/stamp: PART = 3 of 5, 
.tools/aws/stamp: PART = 4 of 5, 
.tools/etcd/stamp: PART = 5 of 5, 

# Each environment has the Python of bootstrap.sh, and this one has the system's.
INTERPRETER = "$$(cat .tools/python)"
.tools/system/stamp: INTERPRETER = /usr/bin/python3

STAMPS := .venv/stamp $(patsubst %,.tools/%/stamp,sam cloud aws checks proto clients system $(OLDER_PATRONIS))
$(STAMPS): requirements/build.txt | $(INSTALLER)
	@echo "tools: $(PART)$(@D), $$(grep -c '^[a-z].*==' $(filter-out %/build.txt %.sh,$^)) packages"
	@$(INSTALLER) venv --quiet --allow-existing --relocatable --python $(INTERPRETER) $(@D)
	@$(INSTALLER) pip sync --quiet --require-hashes --build-constraints requirements/build.txt --python $(@D)/bin/python \
		$(filter-out %/build.txt %.sh,$^)
	@test $(@D) != .venv || echo ../../../../functions > "$$(echo .venv/lib/python*/site-packages)/etcd_resize.pth"
	@test $(@D) != .tools/sam || for name in etcd-resize sam; do install -m 755 scripts/$$name.sh .tools/sam/bin/$$name; done
	@touch $@

.tools/etcd/stamp: scripts/tools/etcd.py requirements/go.txt | $(INSTALLER)
	@echo "tools: $(PART)etcd"
	@$(ETCD) default
	@touch $@

.tools/ignition/stamp .tools/podman/stamp: scripts/tools/judges.py scripts/tools/debian.py | $(INSTALLER)
	@echo "tools: $(@D) from Debian packages"
	@$$(cat .tools/python) -m scripts.tools.judges $(notdir $(@D))
	@touch $@

# Lambda's Python is 3.13, whatever this machine's is.
.tools/runtime/stamp: requirements/runtime.txt | $(INSTALLER)
	@echo "tools: $(@D) from $<"
	@$(INSTALLER) pip install --quiet --require-hashes --only-binary :all: --target $(@D)/packages --upgrade \
		--python-version 3.13 --python-platform "$$(uname -m)-manylinux_2_34" --requirements $<
	@touch $@

.PHONY: lock
lock: $(INSTALLER) ## choose package versions anew, and write them with their hashes
	@for name in $(LOCKS); do \
		echo "lock: $$name.txt"; \
		$(INSTALLER) pip compile --quiet --upgrade --universal --python-version 3.11 --generate-hashes \
			$$(test $$name != layers/requirements || echo --no-emit-package jmespath) \
			--custom-compile-command 'make lock' $$name.in --output-file $$name.txt || exit 1; \
	done

.PHONY: proto
proto: .tools/proto/stamp ## generate the code of the etcd calls that etcd3 lacks
	@.tools/proto/bin/python -m grpc_tools.protoc --proto_path functions --python_out functions \
		functions/etcd_resize/membership.proto

.PHONY: etcd-sums
etcd-sums: .venv/stamp ## compare the known sums of etcd's archives with those that its releases publish
	@$(PY) -m scripts.tools.etcd_sums

.PHONY: licences
licences: .venv/stamp ## write docs/licences.md: the licences of what ships in the layer
	@$(PY) -m scripts.pages.licences

.PHONY: parameters
parameters: .venv/stamp ## write docs/parameters.md: what template.yaml says of its parameters
	@$(PY) -m scripts.pages.parameters

.PHONY: errors
errors: .venv/stamp ## write docs/errors.md: the advice for error messages of AWS
	@$(PY) -m scripts.pages.errors

.PHONY: role
role: .venv/stamp ## write role.yaml: the permissions that CloudFormation and the functions need
	@PYTHONPATH=functions $(PY) -m scripts.service_role

.PHONY: costs
costs: .venv/stamp ## write docs/costs.md: what it costs to look after a cluster
	@$(PY) -m scripts.pages.costs

# ---- tests and checks ----

# Most tests wait for etcd or for sam, so two go side by side. Those of what is not to be had here, an etcd for instance,
# or without root machines that boot, are skipped, and say so at the end.
TEST = @$(PY) -m pytest -rfEs --numprocesses 2 --no-loadscope-reorder

.PHONY: test
test: tools ## run the tests that need no root and no judges, with real etcd and real sam
	@-$(MAKE) --keep-going etcd-versions
	$(TEST) -m "not ci and not long"

.PHONY: test-system
test-system: .tools/system/stamp ## import all tests with /usr/bin/python3, and run those that open archives
	@.tools/system/bin/python -m pytest -rfEs -m "not ci and not long" \
		-k "test_archives or test_build or test_debian or test_etcd or test_interface or test_wrong_template"

.PHONY: test-ci
test-ci: tools ## run one test of each kind that needs root or judges or takes longer
	@-$(MAKE) --keep-going etcd-versions judges terraform kubernetes
	@-test "$$(id -u)" != 0 || $(MAKE) trees
	$(TEST) -m "ci and not long"

.PHONY: test-long
test-long: tools ## run the rest, for a release, and draw more examples where tests draw them
	@-$(MAKE) --keep-going etcd-versions judges terraform kubernetes
	@-test "$$(id -u)" != 0 || $(MAKE) trees
	$(TEST) -m "long or hypothesis" --hypothesis-profile=many

.PHONY: test-unit
test-unit: .venv/stamp ## run the tests that need no etcd, no sam and no network
	@$(PY) -m pytest -rfEs -m "not integration and not stack and not artifact"

.PHONY: test-stack
test-stack: tools ## run the tests that deploy stacks; MACHINES=container boots Debian for all of them
	@-$(MAKE) --keep-going etcd-versions
	@test $(MACHINES) != container || $(MAKE) trees
	@MACHINES=$(MACHINES) $(PY) -m pytest -rfEs -m stack

.PHONY: check
check: .venv/stamp .tools/checks/stamp ## ruff, mypy, import-linter, cfn-lint, checkov, and what earlier releases promised
	@.venv/bin/ruff check $(SOURCES)
	@.venv/bin/ruff format --check $(SOURCES)
	@.venv/bin/mypy
	@PYTHONPATH=functions .venv/bin/lint-imports --no-logo
	@$(PY) -m scripts.interface
	@# `sam validate --lint` runs this same cfn-lint, and would start it once for each template.
	@.venv/bin/cfn-lint --regions us-east-1 eu-central-1 --template $(TEMPLATES)
	@.tools/checks/bin/checkov --framework cloudformation --skip-download --quiet --compact $(TEMPLATES:%=--file %)

.PHONY: format
format: .venv/stamp ## format the code and mend what ruff can mend
	@.venv/bin/ruff check --fix-only --quiet $(SOURCES)
	@.venv/bin/ruff format $(SOURCES)

# ---- build, demo, playground ----

.PHONY: build
build: .tools/sam/stamp ## sam build: the function and its layers, ready for sam deploy; also puts etcd-resize beside sam
	@# A hook that is not this project's stays as it is.
	@test ! -d .git/hooks || for hook in .git/hooks/post-merge .git/hooks/post-rewrite .git/hooks/post-checkout; do \
		if test ! -e $$hook || grep -q '^# etcd-resize:' $$hook; then install -m 755 scripts/stale_build.sh $$hook; fi; done
	@rm -rf .aws-sam
	@echo "build: the functions and their packages"
	@# sam's output is shown only after a failure. Its advice is sam deploy --guided, which writes the size into samconfig.toml
	@output=$$($(SAM) build 2>&1) || { echo "$$output"; exit 1; }
	@$(PREPACK) .aws-sam/run-make-build-first/template.yaml
	@echo "build: ready. Create or update the cluster with sam deploy, as README.md says."

.PHONY: release
release: .venv/stamp ## write a release into build: what others need to create a cluster without this repository
	@$(PY) -m scripts.release

.PHONY: user-data
user-data: .venv/stamp ## print what an instance would get of your UserData; FILE=, DIALECT=, and any parameter of the stack
	@$(PY) -m scripts.user_data

.PHONY: demo
demo: tools ## resize a real cluster 1, 3, 5, 3, 1 here, under continuous writes; DEMO=replace, upgrade; MACHINES=container
	@test $(DEMO) != upgrade || $(MAKE) etcd-versions || true
	@$(PY) -m playground.demo --demo $(DEMO) --machines $(MACHINES) $(CHOSEN)

.PHONY: aws-trial
aws-trial: tools ## try in your AWS account what this project assumes of AWS; for less than a dollar, asks first; PLAYGROUND=1 tries it here
	@$(PY) -m scripts.aws_trial $(if $(PLAYGROUND),--playground $(CHOSEN))

.PHONY: restore-demo
restore-demo: tools ## kill a cluster of 1,000,000 keys, have them all again from its snapshot; KEYS=
	@$(PY) -m playground.demo.restore $(KEYS:%=--keys %) $(CHOSEN)

.PHONY: picture
picture: .venv/stamp ## put the last demo's timeline into docs, for the README
	@$(PY) -m playground.demo.page build/demo/result.json docs/demo.svg

.PHONY: faults
faults: tools ## cause every fault of the table during resizes, and see what holds
	@$(PY) -m playground.faults

.PHONY: promises
promises: .venv/stamp ## make faults on the newest etcd, and write its figures into docs/promises.md; about an hour
	@ETCD_VERSION=$$($(PY) -c 'from playground.host import tools; print(tools.SUPPORTED_ETCD_VERSIONS[-1])') $(MAKE) faults
	@$(PY) -m playground.faults.promises build/faults/result.json

.PHONY: bench
bench: tools ## measure how long it takes to add members while clients write, beside a bare script, and sam beside etcd-resize; 18 minutes, on a quiet machine
	@$(PY) -m bench

.PHONY: bench-page
bench-page: .venv/stamp ## write the figures of the last make bench into docs/bench.md
	@$(PY) -m bench.page

.PHONY: bench-list
bench-list: tools ## measure etcd-resize list for one cluster and for ten, and count the calls of status; 2 minutes
	@$(PY) -m bench.overview

.PHONY: bench-snapshot-check
bench-snapshot-check: tools ## measure which snapshots the daily check can verify with 512 MB; needs 25 GB of disk (root)
	@$(PY) -m bench.snapshot_check $(OPTIONS)

.PHONY: bench-patroni
bench-patroni: tools .tools/clients/stamp ## count the primaries that 300 Patroni clusters demote while their etcd changes; 10 minutes, on a quiet machine (root)
	@-$(MAKE) --keep-going etcd-versions
	@$(PY) -m bench.patroni --users $(CLUSTERS:%=--clusters %)

.PHONY: up
up: tools ## start the playground: a local CloudFormation and machines that boot etcd; MACHINES=container, ACCOUNT=new
	@$(PY) -m playground up --machines $(MACHINES) $(ACCOUNT:%=--account %) $(CHOSEN)

.PHONY: trees
trees: .venv/stamp ## build the Debian 12 and 13 that container machines boot, once for all checkouts (root)
	@$(PY) -m playground trees

.PHONY: status
status: .venv/stamp ## show what runs in the playground
	@$(PY) -m playground status

.PHONY: down
down: .venv/stamp ## end the playground
	@$(PY) -m playground down

.PHONY: clean
clean: ## remove everything that the targets above made
	@test ! -e .playground/state.json || $(MAKE) down
	rm -rf .venv .tools .playground .aws-sam build .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
