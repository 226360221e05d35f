"""``cilia backup`` on Kubernetes: downloads an etcd snapshot with ``kubectl exec``.

The snapshot is taken in a cilia-nats pod, because Cilia's certificate issuer runs there and has the
etcd admin's certificate.
"""

import os
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from cilia.commands.kubernetes.pods import ready_pods
from cilia.commands.kubernetes.programs import Programs
from cilia.errors import Unavailable
from cilia.kvstore.snapshot import check_snapshot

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
"""Uses only what the pods of all releases have, because a backup precedes an upgrade."""


def download_snapshot(programs: Programs, path: Path) -> int:
    """Write a verified snapshot to a new file, or write nothing; return its size in bytes.

    Raises:
        Unavailable, ProgramFailed: No issuer is ready, or no etcd member responds.
        BadSnapshot: The download is incomplete.
        OSError: The file exists, or cannot be written.
    """
    pods = ready_pods(programs, "nats")
    if not pods:
        raise Unavailable("Cilia in Kubernetes", f"no pod of cilia-nats is ready in namespace {programs.namespace}")
    with NamedTemporaryFile(dir=path.parent, prefix=f".{path.name}.") as draft:
        programs.transfer("exec", pods[0].metadata.name, "--container=issuer", "--", "sh", "-ec", SCRIPT, stdout=draft)
        os.fsync(draft.fileno())
        check_snapshot(Path(draft.name))
        os.link(draft.name, path)  # Unlike a rename, this never replaces a file.
    return path.stat().st_size
