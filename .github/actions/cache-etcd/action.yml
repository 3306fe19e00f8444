name: Cache the builds of etcd
description: >-
  Restores the programs of `make etcd-versions`, and saves them after a successful job. Use it only in a job that
  installs all versions, because GitHub never updates a saved cache.

runs:
  using: composite
  steps:
    - uses: actions/cache@v5
      with:
        path: ~/.cache/etcd-resize/etcd
        key: etcd-${{ runner.arch }}-${{ hashFiles('requirements/etcd/**', 'requirements/go.txt', 'scripts/tools/etcd.py', 'playground/machines/images.py') }}
    # Most jobs run make as root, whose home the cache action cannot read.
    - name: Share the folder with root
      shell: bash
      run: |
        mkdir -p ~/.cache/etcd-resize/etcd
        sudo install -d -m 700 /root/.cache/etcd-resize
        sudo ln -s ~/.cache/etcd-resize/etcd /root/.cache/etcd-resize/etcd
