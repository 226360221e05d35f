"""A component's process waits for its servers, and starts afresh in each epoch."""

import subprocess
import sys
from contextlib import suppress
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from cilia.bus import connect_bus
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import REPLICA_STATUS
from cilia.runtime.errors import Unavailable
from laboratory.programs.servers import free_port
from laboratory.wait import wait_until


def health(address):
    try:
        with urlopen(f"http://{address}/healthz", timeout=5) as response:
            return response.read().decode()
    except HTTPError as error:
        with error:
            return error.read().decode()
    except OSError:
        return ""


async def wait_for_leader(site, etcd, replicas):
    async def leads():
        with suppress(Unavailable):
            status = await bus.call(REPLICA_STATUS.of("ipam"), Empty())
            members = [each.endpoint for each in status.kvstore]
            return (status.leading, members, status.expected_replicas) == (True, [etcd.address], replicas)

    async with connect_bus(site.bus_config, cluster="local", name="admin") as bus:
        await wait_until(leads)


@pytest.mark.parametrize("program", ["ipam", "control_plane"])
async def test_component_waits_for_servers_and_moves_to_a_new_epoch_without_exiting(site, program):
    listen = f"127.0.0.1:{free_port()}"
    flags = [f"--telemetry-listen={listen}", "--nats-connect-seconds=1"]
    for server in ("nats", "etcd"):
        flags += [f"--{server}-servers-file={site.file}", f"--{server}-tls={site.tls}"]
    process = site.stack.enter_context(subprocess.Popen([sys.executable, "-m", f"services.{program}", *flags]))
    site.stack.callback(process.kill)
    await wait_until(lambda: "servers.json: No such file" in health(listen), seconds=60)

    nats, etcd = site.nats("a"), site.etcd("a")
    site.publish("a", etcd=[etcd])
    await wait_until(lambda: "lists no NATS server" in health(listen))
    for replicas in (1, 2):
        site.publish("a", [nats], [etcd], replicas)
        await wait_for_leader(site, etcd, replicas)

    nats.freeze()
    etcd.freeze()
    site.publish("b")
    await wait_until(lambda: "lists no etcd member" in health(listen))
    nats, etcd = site.nats("b"), site.etcd("b")
    site.publish("b", [nats], [etcd])
    await wait_for_leader(site, etcd, 1)
    await wait_until(lambda: health(listen) == "ok\n")
    process.terminate()
    assert process.wait(20) == 0
