"""``cilia backup`` on Kubernetes: downloads an etcd snapshot with ``kubectl exec``.

The snapshot is taken in the container ``manager`` of a cilia-server pod, which has the etcd admin's
certificate.
"""

import os
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from cilia.cli.commands.kubernetes.placement import refuse_pinned
from cilia.cli.commands.kubernetes.pods import ready_pods
from cilia.cli.commands.kubernetes.programs import Programs
from cilia.cli.commands.kubernetes.servers import read_servers
from cilia.cli.commands.kubernetes.workloads import find_workloads
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.snapshot import check_snapshot

SCRIPT: Final = """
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


def download_snapshot(programs: Programs, path: Path) -> int:
    """Write a verified snapshot to a new file, or write nothing; return its size in bytes.

    Raises:
        Unavailable, ProgramFailed: No server pod is ready, or no etcd member responds.
        BadSnapshot: The download is incomplete.
        OSError: The file exists, or cannot be written.
    """
    place = _find_container(programs)
    with NamedTemporaryFile(dir=path.parent, prefix=f".{path.name}.") as draft:
        programs.transfer("exec", *place, "sh", "-ec", SCRIPT, stdout=draft)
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
