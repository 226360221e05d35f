"""Steps in which a client on the host gets credentials and uses the bus."""

import json
import shlex
import sys
from typing import Final

from tests.compose.cluster import ComposeCluster

CILIA: Final = f"{shlex.quote(sys.executable)} -m cilia.cli.commands.cli"


def connect_from_host(cluster: ComposeCluster) -> None:
    """a client on the host gets credentials from Docker alone, or from the command line"""
    observer = f'HOME={cluster.engine.room}; eval "$(docker compose run --rm -T credentials)"'
    shown = cluster.engine.run("sh", "-ec", f'{observer}; stat -c %a "$CILIA_TLS/tls.key"; {CILIA} get nodes -o name')
    assert shown.split() == ["600", "node1", "node2", "node3"], shown
    apply = f"{CILIA} apply -f examples/shop --dry-run -o json"
    admin = f'eval "$({CILIA} credentials --admin)"; {apply} --nats nats://localhost:14222'
    assert json.loads(cluster.engine.run("sh", "-ec", f"{observer}; {apply} && exit 1; {admin}"))["changes"]
