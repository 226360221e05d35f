"""``cilia credentials`` with a local cluster."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

from cilia.bus import BusConfig, connect_bus
from laboratory.command_line import PROGRAM
from tests.cluster.commands.shell import Shell


def test_client_outside_the_cluster_connects_with_printed_credentials(cilia: Shell, tmp_path: Path) -> None:
    found = cilia(f"credentials --name bob --to {tmp_path}/tls -o json").json

    async def connects() -> bool:
        config = BusConfig(urls=(found["CILIA_NATS_URLS"],), tls=Path(found["CILIA_TLS"]))
        async with connect_bus(config, cluster=found["CILIA_CLUSTER"], name="observer.bob") as bus:
            return bus.connected

    assert found["CILIA_NATS_URLS"].startswith("nats://127.0.0.1:")
    assert asyncio.run(connects())
    again = (sys.executable, "-m", PROGRAM, "credentials", "--admin", "--to", f"{tmp_path}/admin")
    assert found["CILIA_NATS_URLS"] in subprocess.check_output(again, env=os.environ | found, text=True)
