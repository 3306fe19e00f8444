#!/bin/sh
# Copies this release into a bucket of yours, and says how to create a cluster from there. You need the AWS CLI:
#
#     sh upload.sh BUCKET
#
# The cluster must be in the region of the bucket, because Lambda takes code from no other region. If there is no such
# bucket, this creates it in the region of your AWS CLI.
set -eu
cd "$(dirname "$0")"
if [ $# != 1 ]; then
    echo "Name the bucket: sh upload.sh BUCKET" >&2
    exit 2
fi
bucket=$1 release=RELEASE

get_bucket_region() { aws s3api get-bucket-location --bucket "$bucket" --query LocationConstraint --output text; }
region=$(get_bucket_region 2>/dev/null) || { aws s3 mb "s3://$bucket" && region=$(get_bucket_region); }
case $region in
None) region=us-east-1 ;; # the names that S3 has for the two oldest regions
EU) region=eu-west-1 ;;
esac
case $region in # the host of S3 and that of the console depend on the partition
cn-*) s3=amazonaws.com.cn console=console.amazonaws.cn ;;
eusc-*) s3=amazonaws.eu console=console.amazonaws-eusc.eu ;;
us-gov-*) s3=amazonaws.com console=console.amazonaws-us-gov.com ;;
*) s3=amazonaws.com console=console.aws.amazon.com ;;
esac
url=https://s3.$region.$s3/$bucket/$release

aws s3 cp --only-show-errors --recursive --exclude '*' --include '*.zip' . "s3://$bucket/$release"
for template in *.yaml; do
    sed "s|s3://RELEASE|s3://$bucket/$release|; s|https://RELEASE|$url|" "$template" |
        aws s3 cp --only-show-errors - "s3://$bucket/$release/$template"
done

cat <<END
The template has this URL:
  $url/template.yaml

To create a cluster in the console, open
  https://$region.$console/cloudformation/home?region=$region#/stacks/create/review?stackName=etcd&templateURL=$url/template.yaml

The easy way to create a cluster is the command etcd-resize. It finds your default VPC, and needs no bucket of yours:
  pip install '$PWD'/etcd_resize-*.whl
  etcd-resize deploy --region $region ClusterSize=3

To create a cluster with the AWS CLI alone, type this with your VPC and your subnets. If these have neither an endpoint
for S3 nor a NAT gateway, also add RouteTableIds=… with their route tables:
  aws s3 cp s3://$bucket/$release/template.yaml etcd.yaml
  aws cloudformation deploy --region $region --stack-name etcd --template-file etcd.yaml --s3-bucket $bucket \\
    --capabilities CAPABILITY_IAM CAPABILITY_AUTO_EXPAND --parameter-overrides ClusterSize=3 VpcId=vpc-0123456789abcdef0 \\
    SubnetIds=subnet-0aaaaaaaaaaaaaaaa,subnet-0bbbbbbbbbbbbbbbb,subnet-0cccccccccccccccc ClientCidr=10.0.0.0/16
END
