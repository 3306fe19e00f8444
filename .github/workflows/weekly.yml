name: Weekly

on:
  schedule:
    - cron: "23 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  weekly:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        target: [sequences, histories, test-properties, audit, test-unit, test-newest]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # The tests take earlier releases from the history.
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version: "3.13" # Lambda runs this version, whereas .ci/run uses the system's.
      - name: Install what Ubuntu needs to download and verify Debian's etcd
        if: matrix.target == 'histories'
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends debootstrap debian-archive-keyring
      - uses: ./.github/actions/cache-etcd
        if: matrix.target == 'histories'
      - run: make "$TARGET"
        env:
          TARGET: ${{ matrix.target }}
          PYTHON: ${{ steps.python.outputs.python-path }}

  shards:
    name: make ${{ matrix.target }} SHARD=${{ matrix.shard }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120 # A shard should take less than an hour after it has installed the tools and built etcd.
    strategy:
      fail-fast: false
      matrix:
        target: [test-long, faults]
        shard: [1/12, 2/12, 3/12, 4/12, 5/12, 6/12, 7/12, 8/12, 9/12, 10/12, 11/12, 12/12]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # The tests take earlier releases from the history.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: ./.github/actions/cache-etcd
      - run: sudo .ci/install-packages --long
      - name: Run the shard
        # Container machines and some faults need root. Naming etcd-versions fails the job if a version is unavailable.
        run: sudo env "PATH=$PATH" make etcd-versions "$TARGET" "SHARD=$SHARD"
        env:
          TARGET: ${{ matrix.target }}
          SHARD: ${{ matrix.shard }}
