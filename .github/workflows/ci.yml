name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 75 # The script takes about 35 minutes on two processors.
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # The tests take earlier releases from the history.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: ./.github/actions/cache-etcd
      - name: Run the checks and the tests
        # Container machines need root. sudo would reset the PATH, which has micromamba.
        run: sudo env "PATH=$PATH" .ci/run
