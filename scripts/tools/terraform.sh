#!/bin/sh
# Fetches OpenTofu and the AWS provider from conda-forge into .tools/terraform, for the tests. The provider has 315 MB.
set -eu
if ! command -v micromamba >/dev/null; then
    echo "terraform: there is no micromamba, so the tests use tofu or terraform from the PATH. See CONTRIBUTING.md."
    exit 0
fi
echo "tools: .tools/terraform from conda-forge"
rm -rf .tools/terraform
micromamba create --quiet --yes --prefix "$PWD/.tools/terraform" --override-channels --channel conda-forge \
    opentofu==1.11.5 terraform-provider-aws==6.46.0
touch .tools/terraform/stamp
