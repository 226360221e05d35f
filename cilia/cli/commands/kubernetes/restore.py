"""Restores a snapshot on all etcd members of a pinned control plane.

A temporary pod on each node unpacks the snapshot, so the restore works even if etcd's pods are
down. Once all nodes have succeeded, the unpacked directory is renamed to ``restored``. etcd's pods
are then deleted, and their successors start from that directory (``files/prepare-etcd.sh`` in the
chart).
"""

import json
import mmap
import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from cilia.cli.commands.kubernetes.members import ControlPlane, etcd_members
from cilia.cli.commands.kubernetes.ownership import own_values
from cilia.cli.commands.kubernetes.placement import pinned_values
from cilia.cli.commands.kubernetes.pods import ALL_COMPONENTS, find_pods, selector_of
from cilia.cli.commands.kubernetes.programs import Deadline, Programs
from cilia.cli.commands.kubernetes.release import NotInstalled, preview_release, put_release
from cilia.cli.commands.kubernetes.rollout import is_awaited, is_control_plane, wait_for_rollout
from cilia.cli.commands.kubernetes.servers import ISSUED_OBJECTS
from cilia.cli.commands.output import inform
from cilia.contracts.keys import Keys
from cilia.runtime.errors import BadInput
from cilia.store.kvstore.snapshot import BadSnapshot

ETCD_DAEMONSET: Final = "daemonset/cilia-etcd"
MEMBERS_SECRET: Final = "secret/cilia-etcd-members"
RESTORED_ANNOTATION: Final = "cilia.io/restored-members"
"""Annotation with the members that have a restored snapshot. The chart accepts a change to them."""
MANAGER_RECORDS: Final = ("configmap/", "lease.", "secret/cilia-saved")
UNPACK_SCRIPT: Final = """
cd /etcd/data
rm -rf unpacked
trap 'rm -f upload' EXIT
cat >upload
etcdutl snapshot restore upload --data-dir=unpacked "$@"
"""
COMMIT_SCRIPT: Final = "cd /etcd/data; rm -rf restored; mv unpacked/member restored; rmdir unpacked"


def restore_snapshot(programs: Programs, path: Path, *, nodes: ControlPlane | None, deadline: Deadline) -> None:
    """Replace etcd's data by a verified snapshot, and wait until the control plane is ready.

    Args:
        nodes: The new control plane, which also ends automatic placement. None keeps the nodes.

    Raises:
        BadInput, BadSnapshot: The chart is too old, or the snapshot belongs to another cluster.
        ProgramFailed: A step failed or timed out. The restore can be repeated.
    """
    values = own_values(programs) if nodes else None
    installed = programs.find(dict[str, Any], ETCD_DAEMONSET)
    if values is None and (nodes or installed is None):
        raise NotInstalled(programs.namespace)
    pinned = pinned_values(programs, values or {}, nodes) if nodes else {}
    etcd = installed or preview_release(programs, pinned)[1][ETCD_DAEMONSET]
    annotations = etcd["metadata"]["annotations"]
    if "cilia.io/cluster" not in annotations:
        raise BadInput(ETCD_DAEMONSET, "the installed chart cannot restore a backup; run 'cilia upgrade' first")
    require_cluster(path, annotations["cilia.io/cluster"])
    peers = annotations["cilia.io/members"]
    if nodes:
        port = peers.rpartition(":")[2]
        peers = ",".join(sorted(f"{each['name']}=https://{each['address']}:{port}" for each in etcd_members(nodes)))
    urls = dict(peer.split("=") for peer in peers.split(","))
    # A new cluster ID keeps the restored members apart from old ones that still run.
    cluster = (f"--initial-cluster={peers}", f"--initial-cluster-token={secrets.token_hex(8)}")
    inform(f"unpacking {path} on {', '.join(urls)}")
    with _temporary_pods(programs, [_restore_pod(etcd["spec"]["template"]["spec"], node) for node in urls], deadline):
        for node, url in urls.items():
            member = (f"--name={node}", f"--initial-advertise-peer-urls={url}")
            with path.open("rb") as snapshot:
                programs.transfer(*_exec_arguments(node, UNPACK_SCRIPT), *member, *cluster, stdin=snapshot)
        inform("restarting etcd; if the command fails from here on, run it again")
        if installed is None:
            _remove_servers(programs, deadline)  # before a manager can see the directory "restored"
        for node in urls:
            programs.kubectl(*_exec_arguments(node, COMMIT_SCRIPT))
        old = [pod.metadata.name for pod in find_pods(programs, "etcd") if pod.spec.node_name in urls]
        if nodes:
            _pin_to_restored(programs, pinned, peers)
        if old:
            programs.kubectl("delete", "pods", *old, "--ignore-not-found", deadline.option())
    wait_for_rollout(programs, is_control_plane if installed else is_awaited, deadline)


def _pin_to_restored(programs: Programs, values: Mapping[str, Any], peers: str) -> None:
    """Upgrade the release to the restored members, which the chart's guards would refuse."""
    if not programs.kubectl("get", MEMBERS_SECRET, "--ignore-not-found", "--output=name"):
        programs.kubectl("create", "secret", "generic", MEMBERS_SECRET.removeprefix("secret/"))
    programs.kubectl("annotate", "--overwrite", MEMBERS_SECRET, f"{RESTORED_ANNOTATION}={peers}")
    put_release(programs, values)
    programs.kubectl("annotate", MEMBERS_SECRET, f"{RESTORED_ANNOTATION}-")


def _remove_servers(programs: Programs, deadline: Deadline) -> None:
    """End automatic placement. The managers' records would mislead a later move back to it."""
    # All Deployments go, because Helm cannot take their field "replicas" back from the manager.
    programs.kubectl("delete", "deployments", ALL_COMPONENTS, "--cascade=foreground", deadline.option())
    names = programs.kubectl("get", "secrets,configmaps,leases", ISSUED_OBJECTS, "--output=name").split()
    if records := [name for name in names if name.startswith(MANAGER_RECORDS)]:
        programs.kubectl("delete", *records)


def require_cluster(path: Path, cluster: str) -> None:
    """Refuse a snapshot that has no key of a cluster, by raising :class:`BadSnapshot`."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as pages:
        if pages.find(Keys(cluster).root.encode()) < 0:
            raise BadSnapshot(path, f"the backup contains no data of the cluster {cluster!r}")


def _exec_arguments(node: str, script: str) -> tuple[str, ...]:
    return ("exec", "--stdin", f"cilia-restore-{node}", "--container=restore", "--", "sh", "-ec", script, "sh")


def _restore_pod(etcd: Mapping[str, Any], node: str) -> Mapping[str, Any]:
    """Return an idle pod with the image, the user and the data volume of etcd's pod spec."""
    container = {key: etcd["containers"][0][key] for key in ("image", "imagePullPolicy", "securityContext")}
    mounts = [{"name": "data", "mountPath": "/etcd"}]
    labels = {"app.kubernetes.io/name": "cilia", "app.kubernetes.io/component": "restore"}
    spec = {
        **etcd,
        "affinity": {},
        "nodeName": node,
        "terminationGracePeriodSeconds": 1,
        "initContainers": [each for each in etcd["initContainers"] if each["name"] == "directory"],
        "containers": [{**container, "name": "restore", "command": ["sleep", "infinity"], "volumeMounts": mounts}],
        "volumes": [each for each in etcd["volumes"] if each["name"] == "data"],
    }
    metadata = {"name": f"cilia-restore-{node}", "labels": labels}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


@contextmanager
def _temporary_pods(programs: Programs, pods: list[Mapping[str, Any]], deadline: Deadline) -> Iterator[None]:
    """Run the temporary pods for the block. Their removal is forced, because a node may be down."""
    remove = ("delete", "pods", selector_of("restore"), "--force")
    programs.kubectl(*remove)
    try:
        programs.kubectl("create", "--filename=-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": pods}))
        programs.kubectl("wait", "--for=condition=Ready", "pods", selector_of("restore"), deadline.option())
        yield
    finally:
        programs.kubectl(*remove)
