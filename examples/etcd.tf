# for a provider in eu-central-1
resource "aws_cloudformation_stack" "etcd" {
  name         = "etcd"
  template_url = "https://s3.eu-central-1.amazonaws.com/my-bucket/template.yaml"
  iam_role_arn = "arn:aws:iam::123456789012:role/etcd-resize-etcd"
  capabilities = ["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"]
  parameters = {
    ManagedBy           = "terraform"
    ClusterSize         = 3
    VpcId               = "vpc-0123456789abcdef0"
    SubnetIds           = "subnet-0aaaaaaaaaaaaaaaa,subnet-0bbbbbbbbbbbbbbbb,subnet-0cccccccccccccccc"
    RouteTableIds       = "rtb-0123456789abcdef0"
    ClientCidr          = "10.0.0.0/16"
    RolePrefix          = "etcd"
    PermissionsBoundary = "arn:aws:iam::123456789012:policy/etcd-resize-functions-etcd"
  }
  timeouts { # AWS can need half an hour to delete functions that are in a VPC, also when it rolls back
    create = "90m"
    update = "90m"
    delete = "90m"
  }
  lifecycle { # a stack that is replaced has an empty cluster
    prevent_destroy = true
    ignore_changes  = [disable_rollback, on_failure, timeout_in_minutes]
  }
}

output "etcd_endpoints" {
  value = aws_cloudformation_stack.etcd.outputs["ClientEndpoints"]
}
