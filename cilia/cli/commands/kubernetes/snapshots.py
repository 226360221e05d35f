"""``cilia backup`` and ``cilia restore`` on Kubernetes: move etcd's snapshots by ``kubectl exec``.

A snapshot is taken in the container ``manager`` of a server pod, which has the etcd admin's
certificate. It is unpacked in one server pod as a cluster of one member, so etcd need not have a
quorum. That pod's manager then begins a new epoch from it, and the other servers join.
"""

import mmap
import os
import secrets
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from cilia.cli.commands.kubernetes.diagnosis import describe_servers
from cilia.cli.commands.kubernetes.placement import refuse_pinned
from cilia.cli.commands.kubernetes.pods import accepts_exec, find_pods, ready_pods
from cilia.cli.commands.kubernetes.programs import Deadline, ProgramFailed, Programs
from cilia.cli.commands.kubernetes.rollout import is_control_plane, wait_for_rollout
from cilia.cli.commands.kubernetes.servers import read_servers
from cilia.cli.commands.kubernetes.workloads import find_workloads
from cilia.cli.commands.output import inform
from cilia.contracts.keys import Keys
from cilia.runtime.errors import Failure, Unavailable
from cilia.store.kvstore.snapshot import BadSnapshot, check_snapshot

BACKUP_SCRIPT: Final = """
scratch=$(mktemp -d -p /pki/keeper)
trap 'rm -rf "$scratch"' EXIT
IFS=,
for member in $CILIA_ETCD_ENDPOINTS; do
  if cilia backup --etcd "$member" --directory /pki --file "$scratch/db"; then
    cat "$scratch/db"
    exit
  fi
done
exit 1
"""
"""Uses only what the previous release's pods have too, because a backup precedes an upgrade."""
UNPACK_SCRIPT: Final = r"""
cd /etcd/data
rm -rf unpacked
trap 'rm -f upload' EXIT
cat >upload
etcdutl snapshot restore upload --data-dir=unpacked "$@" --name="$NODE_ADDRESS" \
  --initial-cluster="$NODE_ADDRESS=$PEER_URL" --initial-advertise-peer-urls="$PEER_URL"
"""
COMMIT_SCRIPT: Final = "cd /etcd/data; rm -rf restored; mv unpacked/member restored; rmdir unpacked"
IS_WAITING_SCRIPT: Final = "[ ! -d /etcd/data/restored ] || echo waiting"


def download_snapshot(programs: Programs, path: Path) -> int:
    """Write a verified snapshot to a new file, or write nothing; return its size in bytes.

    Raises:
        Unavailable, ProgramFailed: No server pod is ready, or no etcd member responds.
        BadSnapshot: The download is incomplete.
        OSError: The file exists, or cannot be written.
    """
    place = _find_container(programs)
    with NamedTemporaryFile(dir=path.parent, prefix=f".{path.name}.") as draft:
        programs.transfer("exec", *place, "sh", "-ec", BACKUP_SCRIPT, stdout=draft)
        os.fsync(draft.fileno())
        check_snapshot(Path(draft.name))
        os.link(draft.name, path)  # Unlike a rename, this never replaces a file.
    return path.stat().st_size


def _find_container(programs: Programs) -> tuple[str, ...]:
    """Return the arguments of ``kubectl exec`` that precede the script's shell."""
    servers = read_servers(programs)
    if servers is not None and not servers.etcd:
        raise Unavailable("Cilia in Kubernetes", "the manager is building a new etcd; try again when it is ready")
    if servers is not None and (pods := ready_pods(programs, "server")):
        endpoints = f"CILIA_ETCD_ENDPOINTS={','.join(servers.etcd)}"
        return (pods[0].metadata.name, "--container=manager", "--", "env", endpoints)
    refuse_pinned(find_workloads(programs))
    raise Unavailable("Cilia in Kubernetes", f"no pod of cilia-server is ready in namespace {programs.namespace}")


class RestorePending(Failure):
    """The manager has not started etcd from the snapshot in time."""

    def __init__(self, namespace: str, pod: str) -> None:
        super().__init__(
            f"timed out: the backup is unpacked in pod {pod}, but etcd has not started from it yet, and may "
            f"still do so; see 'kubectl -n {namespace} logs {pod} -c manager'"
        )


def restore_snapshot(programs: Programs, path: Path, deadline: Deadline) -> None:
    """Replace etcd's data by a verified snapshot, and wait until the control plane is ready.

    Raises:
        Unavailable, BadSnapshot: No server pod runs, or the snapshot belongs to another cluster.
        ProgramFailed, RestorePending, RolloutStopped: A step failed. The restore can be repeated.
    """
    running = [pod for pod in find_pods(programs, "server") if pod.runs("etcd") and pod.runs("manager")]
    pod = next((pod for pod in running if accepts_exec(programs, pod, "etcd")), None)
    if pod is None:
        reasons = ("a restore needs a running pod of cilia-server", *describe_servers(programs.with_timeout()))
        raise Unavailable("Cilia in Kubernetes", "; ".join(reasons))
    _require_cluster(path, pod.environment["CILIA_CLUSTER"])
    shell = ("exec", "--stdin", pod.metadata.name, "--container=etcd", "--", "sh", "-ec")
    inform(f"unpacking {path} on {pod.spec.node_name}")
    with path.open("rb") as snapshot:
        token = f"--initial-cluster-token={secrets.token_hex(8)}"
        programs.transfer(*shell, UNPACK_SCRIPT, "sh", token, stdin=snapshot)
    before = read_servers(programs)
    inform("restarting etcd; if the command fails from here on, run it again")
    programs.kubectl(*shell, COMMIT_SCRIPT)
    for _ in deadline.attempts():
        with suppress(ProgramFailed):
            # A rebuild also changes the epoch, so the manager must have taken the snapshot first.
            servers = None if programs.with_timeout().kubectl(*shell, IS_WAITING_SCRIPT) else read_servers(programs)
            if servers and servers.etcd and (before is None or servers.epoch != before.epoch):
                break
    else:
        raise RestorePending(programs.namespace, pod.metadata.name)
    wait_for_rollout(programs, is_control_plane, deadline)


def _require_cluster(path: Path, cluster: str) -> None:
    """Refuse a snapshot that has no key of a cluster, by raising :class:`BadSnapshot`."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as pages:
        if pages.find(Keys(cluster).root.encode()) < 0:
            raise BadSnapshot(path, f"the backup contains no data of the cluster {cluster!r}")
