# The Makefile includes this file, which installs the tools into .venv and .tools.

##@ Tools that the test targets install

# Without the history, the tests that need an earlier release are skipped. The targets that must run them check first.
.PHONY: git-history
git-history: .venv/stamp ## check that git's history has the earlier releases, which a ZIP file or a shallow clone lacks
	@$(PY) -m scripts.history

.PHONY: etcd-versions
etcd-versions: .tools/etcd/stamp ## download or build every etcd version that the tests need
	@$(ETCD) versions

.PHONY: validators
validators: $(addprefix .tools/,$(addsuffix /stamp,ignition podman prometheus runtime clients $(OLDER_PATRONIS))) ## download Ignition, podman, Prometheus, Lambda's runtime and Patroni, which the tests validate against

.PHONY: terraform
terraform: .tools/terraform/stamp ## download OpenTofu and the AWS provider for the tests, if micromamba is installed

.PHONY: kubernetes
kubernetes: .tools/kubernetes/stamp ## download kube-apiserver and kubeadm for the tests, if micromamba is installed

.PHONY: vault
vault: .tools/vault/stamp ## download Vault for the tests, if micromamba is installed

.PHONY: actionlint
actionlint: .tools/actionlint/stamp ## download the linter for GitHub's workflows, if micromamba is installed

.PHONY: client-libraries
client-libraries: .tools/clients/stamp .tools/jetcd/stamp .tools/node-etcd3/stamp ## download etcd's client libraries for Python, Java and Node; needs Maven and npm

.PHONY: cdk-library cdk
cdk-library: .tools/cdk/stamp .tools/cdk-typescript/stamp ## download the AWS CDK's libraries for Python and TypeScript; needs npm
cdk: cdk-library .tools/cdk-cli/stamp ## also download the command cdk

.PHONY: rootfs
rootfs: .venv/stamp ## build the Debian 12 and 13 root file systems of container machines, once for all checkouts (root)
	@$(PY) -m playground trees

# ---- how the tools are installed ----

.tools/terraform/stamp .tools/kubernetes/stamp .tools/vault/stamp .tools/actionlint/stamp: scripts/tools/conda.sh
	@sh $< $(notdir $(@D))

.tools/jetcd/stamp: requirements/jetcd/pom.xml requirements/jetcd/jars.sha256
.tools/node-etcd3/stamp: requirements/node-etcd3/package.json requirements/node-etcd3/package-lock.json
.tools/cdk-cli/stamp: requirements/cdk-cli/package.json requirements/cdk-cli/package-lock.json
.tools/cdk-typescript/stamp: requirements/cdk-typescript/package.json requirements/cdk-typescript/package-lock.json
.tools/jetcd/stamp .tools/node-etcd3/stamp .tools/cdk-cli/stamp .tools/cdk-typescript/stamp: scripts/tools/client_library.sh
	@sh scripts/tools/client_library.sh $(notdir $(@D))

# The target is not uv itself, because `sam build` may have installed that with a Python that is too new for the tools.
.tools/uv/stamp: scripts/tools/bootstrap.sh requirements/bootstrap.txt
	@sh scripts/tools/bootstrap.sh tools
	@touch $@

.venv/stamp: requirements/dev.txt
.tools/sam/stamp: requirements/sam.txt scripts/etcd-resize.sh scripts/sam.sh
.tools/cloud/stamp: requirements/cloud.txt
.tools/aws/stamp: requirements/aws.txt
.tools/checks/stamp: requirements/checks.txt
.tools/coverage/stamp: requirements/coverage.txt
.tools/audit/stamp: requirements/audit.txt
.tools/proto/stamp: requirements/proto.txt
.tools/clients/stamp: requirements/clients.txt
.tools/cdk/stamp: requirements/cdk.txt
$(OLDER_PATRONIS:%=.tools/%/stamp): .tools/%/stamp: requirements/%.txt
.tools/system/stamp .tools/newest/stamp: requirements/dev.txt

# The progress that `make tools` prints. It does not install the other environments.
ifeq ($(filter build test-unit,$(MAKECMDGOALS)),)
.venv/stamp: PROGRESS = 1 of 5, 
.tools/sam/stamp: PROGRESS = 2 of 5, 
.tools/cloud/stamp: PROGRESS = 3 of 5, 
.tools/aws/stamp: PROGRESS = 4 of 5, 
.tools/etcd/stamp: PROGRESS = 5 of 5, 
endif

# Every environment uses the Python that bootstrap.sh found, except .tools/system.
INTERPRETER = "$$(cat .tools/python)"
.tools/system/stamp: INTERPRETER = /usr/bin/python3

STAMPS := .venv/stamp $(patsubst %,.tools/%/stamp,sam cloud aws checks coverage audit proto clients cdk system newest $(OLDER_PATRONIS))
$(STAMPS): requirements/build.txt | .tools/uv/stamp
	@echo "tools: $(PROGRESS)$(@D), $$(grep -c '^[a-z].*==' $(filter-out %/build.txt %.sh,$^)) packages"
	@$(INSTALLER) venv --quiet --allow-existing --relocatable --python $(INTERPRETER) $(@D)
	@$(HEARTBEAT) "tools: still installing $(@D)" \
		$(INSTALLER) pip sync --quiet --require-hashes --build-constraints requirements/build.txt --python $(@D)/bin/python \
		$(filter-out %/build.txt %.sh,$^)
	@test $(@D) != .venv || echo ../../../../functions > "$$(echo .venv/lib/python*/site-packages)/etcd_resize.pth"
	@test -z "$(filter .tools/coverage .tools/newest,$(@D))" || echo ../../../../../functions > "$$(echo $(@D)/lib/python*/site-packages)/etcd_resize.pth"
	@test $(@D) != .tools/sam || for name in etcd-resize sam; do install -m 755 scripts/$$name.sh .tools/sam/bin/$$name; done
	@touch $@

.tools/etcd/stamp: scripts/tools/etcd.py playground/host/tools.py requirements/go.txt | .tools/uv/stamp
	@echo "tools: $(PROGRESS)etcd"
	@$(ETCD) default
	@touch $@

.tools/ignition/stamp .tools/podman/stamp .tools/prometheus/stamp: scripts/tools/validators.py scripts/tools/debian.py | .tools/uv/stamp
	@echo "tools: $(@D) from Debian packages"
	@$$(cat .tools/python) -m scripts.tools.validators $(notdir $(@D))
	@touch $@

# Lambda runs Python 3.13, regardless of the local version.
.tools/runtime/stamp: requirements/runtime.txt | .tools/uv/stamp
	@echo "tools: $(@D) from $<"
	@$(INSTALLER) pip install --quiet --require-hashes --only-binary :all: --target $(@D)/packages --upgrade \
		--python-version 3.13 --python-platform "$$(uname -m)-manylinux_2_34" --requirements $<
	@touch $@
