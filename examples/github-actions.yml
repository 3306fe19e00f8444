# Preview each pull request, and deploy the branch main. See docs/guides/deployment-tools.md#deploy-from-a-pipeline.
#
# Save this file as .github/workflows/etcd.yml in your own repository, with the ARN of the pipeline's IAM role.
#
# A pull request can change this file, so its conditions alone protect nothing. Give the GitHub environment "etcd" required
# reviewers, and let the IAM role trust only that environment:
# https://docs.github.com/en/actions/how-tos/secure-your-work/security-harden-deployments/oidc-in-aws
name: etcd
on:
  pull_request:
  push:
    branches: [main]
concurrency: etcd-${{ github.ref }}
permissions:
  contents: read
  id-token: write
jobs:
  etcd:
    # Skip pull requests from forks. Never use the event pull_request_target, which would give them credentials.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    environment: etcd
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: pip install -r requirements.txt
      - uses: aws-actions/configure-aws-credentials@v6
        with:
          role-to-assume: arn:aws:iam::123456789012:role/pipeline
          aws-region: us-east-1
      - if: github.event_name == 'pull_request'
        run: |
          for STAGE in staging prod; do
            etcd-resize deploy --config-env "$STAGE" --dry-run
          done
      - if: github.event_name == 'push'
        run: |
          for STAGE in staging prod; do
            etcd-resize deploy --config-env "$STAGE"
            etcd-resize status --config-env "$STAGE" --wait 600
          done
