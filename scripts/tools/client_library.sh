#!/bin/sh
# Installs etcd's client library for Java or Node, or a part of the AWS CDK, into .tools, as locked in requirements.
set -eu
case ${1:-} in
    jetcd) installer=mvn ;;
    node-etcd3 | cdk-cli | cdk-typescript) installer=npm ;;
    *) echo "usage: $0 jetcd|node-etcd3|cdk-cli|cdk-typescript" >&2 && exit 2 ;;
esac
if ! command -v $installer >/dev/null; then
    echo "tools: .tools/$1 needs $installer on the PATH. See tests/README.md." >&2
    exit 1
fi
echo "tools: .tools/$1 from requirements/$1"
rm -rf ".tools/$1"
mkdir -p .tools
cp -R "requirements/$1" ".tools/$1"
cd ".tools/$1"
if [ "$1" = jetcd ]; then
    mvn --quiet --batch-mode --strict-checksums dependency:copy-dependencies -DoutputDirectory=jars
    # Unlike sha256sum --check, the comparison also fails for a package that is not in the list.
    (cd jars && sha256sum -- *.jar | LC_ALL=C sort -k 2) | diff jars.sha256 -
else
    npm ci --silent --ignore-scripts
fi
touch stamp
