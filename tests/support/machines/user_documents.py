"""Define sample cloud-init documents of users that interact with etcd."""

from __future__ import annotations

from etcd_resize.instance import mime

ACCEPTED_DOCUMENTS = {
    "another etcd in the same place": """\
#!/bin/sh
printf '#!/bin/sh\\nexit 1\\n' >/usr/local/bin/etcd
""",
    "a unit that names another member, and is disabled": """\
#!/bin/sh
install -D /usr/lib/etcd-resize/etcd /opt/etcd/bin/etcd
printf '[Service]\\nExecStart=/opt/etcd/bin/etcd --name db --data-dir /srv/db --snapshot-count=555\\n' >/root/unit
mv /root/unit /etc/systemd/system/etcd.service
systemctl disable etcd
""",
    "a drop-in with a configuration file": """\
#cloud-config
write_files:
- path: /etc/systemd/system/etcd.service.d/20-db.conf
  content: |
    [Service]
    Environment=ETCD_NAME=db ETCD_INITIAL_CLUSTER_STATE=new ETCD_MAX_SNAPSHOTS=7 ETCD_CONFIG_FILE=/etc/etcd/db.yml
    LimitNOFILE=70000
""",
    "only some of cloud-init's modules": """\
#cloud-config
cloud_final_modules: [[scripts-user, always]]
""",
    "a note for people": "Ask the database team before you change this.\n",
    "a second etcd on other ports": """\
#!/bin/sh
cd /etc/systemd/system && mkdir -p multi-user.target.wants
printf '[Service]\\nExecStart=/opt/other/etcd --listen-client-urls http://0.0.0.0:23790\\n' >other.service
ln -s ../other.service multi-user.target.wants
""",
    "nothing but a comment": "#cloud-config\n# nothing yet\n",
}
"""The documents with which an instance still becomes a member."""
REJECTED_DOCUMENTS = {
    "a write-ahead log of its own": (
        "#cloud-config\nruncmd: ['echo ETCD_WAL_DIR=/srv/wal >>/etc/default/etcd']\n",
        "/etc/default/etcd sets ETCD_WAL_DIR, with which etcd could start without its data",
    ),
    "a configuration file that nothing reads": (
        "#!/bin/sh\nmkdir -p /etc/etcd\necho 'snapshot-count: 5' >/etc/etcd/etcd.conf.yml\n",
        "etcd does not read /etc/etcd/etcd.conf.yml: write snapshot-count as Environment=",
    ),
    "an option that is a parameter": (
        "#cloud-config\nwrite_files: [{path: /etc/etcd/db.yaml, content: 'quota-backend-bytes: 8589934592'}]\n",
        "/etc/etcd/db.yaml sets quota-backend-bytes, which the stack sets: use its parameter QuotaBackendBytes",
    ),
    "another program at etcd's port": (
        "#cloud-config\nbootcmd: ['systemd-run --no-block -udb python3 -m http.server 2379 -b $(hostname -I)']\n",
        "python3 of db.service uses port 2379, which the member needs: remove that program",
    ),
    "a unit that conflicts with etcd": (
        "#!/bin/sh\nprintf '[Unit]\\nConflicts=other.service etcd.service\\n' >/etc/systemd/system/store.service\n",
        "/etc/systemd/system/store.service has Conflicts=etcd.service, so its start would stop the member",
    ),
    "a second etcd from the next boot on": (
        """\
#!/bin/sh
cd /etc/systemd/system && mkdir -p multi-user.target.wants
echo ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 >/etc/default/second
printf '[Service]\\nEnvironmentFile=-/etc/default/second\\nExecStart=/usr/local/bin/etcd\\n' >second.service
ln -s ../second.service multi-user.target.wants
""",
        "second.service starts a second etcd on port 2379 at the next boot: remove that unit",
    ),
    "a small volume": (
        "#cloud-config\nmounts: [[tmpfs, /var/lib/etcd, tmpfs, size=300m]]\n",
        "only 300 MB are free for /var/lib/etcd/default: use a larger volume",
    ),
}
"""The documents with which an instance refuses to become a member, each with the expected error message."""
WAITS_FOR_ETCD_DOCUMENT = "#cloud-config\nruncmd: ['until etcdctl endpoint health; do sleep 1; done']\n"
"""A document whose script never ends, because it waits for etcd."""
RUNS_ETCD_DOCUMENT = "#!/bin/sh\netcd --data-dir /srv/store\n"
"""A document whose script never ends, because it runs its own etcd."""


def combine_documents(*documents: str) -> bytes:
    """Combine several documents into one multipart document."""
    return mime.build_multipart(*(mime.build_mime_part("text/plain", text.encode()) for text in documents))
