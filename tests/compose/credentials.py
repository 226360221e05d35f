"""Steps in which a client on the host gets credentials and uses the bus."""

import json
import shlex
import sys
from datetime import UTC, datetime
from typing import Final

from cilia.runtime.pki import renewal
from laboratory.wait import block_until
from tests.compose.cluster import ComposeCluster

CILIA: Final = f"{shlex.quote(sys.executable)} -m cilia.cli.commands.cli"
BACKDATE: Final = """
from datetime import UTC, datetime, timedelta
from pathlib import Path
from cilia.runtime.pki.directory import PkiDirectory
PkiDirectory(Path("/pki"), "local").rotate(datetime.now(UTC) - timedelta(days=300))
"""


def connect_from_host(cluster: ComposeCluster) -> None:
    """a client on the host gets credentials from Docker alone, or from the command line"""
    observer = f'HOME={cluster.engine.room}; eval "$(docker compose run --rm -T credentials)"'
    shown = cluster.engine.run("sh", "-ec", f'{observer}; stat -c %a "$CILIA_TLS/tls.key"; {CILIA} get nodes -o name')
    assert shown.split() == ["600", "node1", "node2", "node3"], shown
    apply = f"{CILIA} apply -f examples/shop --dry-run -o json"
    admin = f'eval "$({CILIA} credentials --admin)"; {apply} --nats nats://localhost:14222'
    assert json.loads(cluster.engine.run("sh", "-ec", f"{observer}; {apply} && exit 1; {admin}"))["changes"]


def renew_certificates(cluster: ComposeCluster) -> None:
    """the issuer renews certificates that are due, and NATS loads its own"""

    def is_overdue() -> bool:
        shown = cluster.inside("python", "-c", "import ssl; print(ssl.get_server_certificate(('nats', 4222)))")
        return renewal.is_overdue(shown.encode(), datetime.now(UTC))

    cluster.compose("stop", "issuer")
    cluster.compose("run", "--rm", "pki", "python", "-c", BACKDATE)
    block_until(is_overdue)
    cluster.compose("start", "issuer")
    block_until(lambda: not is_overdue())
    cluster.compose("run", "--rm", "pki", "cilia", "pki", "status")
