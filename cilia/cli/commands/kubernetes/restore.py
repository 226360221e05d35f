"""``cilia restore`` on Kubernetes: replaces etcd's data by a snapshot.

The snapshot is unpacked in one server pod as a cluster of one member, so etcd need not have a
quorum. That pod's manager then begins a new epoch from it, and the other servers join.
"""

import mmap
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.cli.commands.kubernetes.diagnosis import describe_servers
from cilia.cli.commands.kubernetes.pods import accepts_exec, find_pods
from cilia.cli.commands.kubernetes.programs import Deadline, ProgramFailed, Programs
from cilia.cli.commands.kubernetes.rollout import is_control_plane, wait_for_rollout
from cilia.cli.commands.kubernetes.servers import read_servers
from cilia.cli.commands.output import inform
from cilia.contracts.keys import Keys
from cilia.runtime.errors import Failure, Unavailable
from cilia.store.kvstore.snapshot import BadSnapshot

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
