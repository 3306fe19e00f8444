#!/bin/sh
# Fetches programs for the tests from conda-forge into the folder of .tools that the argument names.
set -eu
case $1 in
    terraform) packages="opentofu==1.11.5 terraform-provider-aws==6.46.0" ;; # the provider has 315 MB
    kubernetes) packages="kubernetes-server==1.34.3" ;;
    vault) packages="vault==2.0.1" ;;
    actionlint) packages="actionlint==1.7.12" ;;
esac
if ! command -v micromamba >/dev/null; then
    echo "$1: there is no micromamba, so the tests use the programs of the PATH. See tests/README.md."
    exit 0
fi
echo "tools: .tools/$1 from conda-forge"
rm -rf ".tools/$1"
micromamba create --quiet --yes --prefix "$PWD/.tools/$1" --override-channels --channel conda-forge $packages
touch ".tools/$1/stamp"
