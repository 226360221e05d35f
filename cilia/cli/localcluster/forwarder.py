"""Forwards a loopback port of the host into a local cluster, to which the host has no route.

As a program, it serves the listening socket that is its standard input.
"""

import asyncio
import socket
import subprocess
import sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cilia.cli.localcluster.discovery import LocalClusterAddress, cluster_names, state_directory
from cilia.cli.localcluster.procfs import cluster_env_marker, start_time
from cilia.runtime.files.disk import read_or_set_aside, replace_file
from cilia.runtime.net.netns import inside, own_netns_cookie

LOOPBACK: Final = "127.0.0.1"


class _Forwarder(Struct, frozen=True):
    url: str
    pid: int
    started: int


def forward_bus(cluster: LocalClusterAddress) -> str:
    """Return a loopback URL of the cluster's bus. Its forwarder ends with the cluster."""
    if (known := _read_record(cluster.name)) and start_time(known.pid) == known.started:
        return known.url
    with socket.create_server((LOOPBACK, 0)) as listening, inside(cluster.hub_path):
        url = f"nats://{LOOPBACK}:{listening.getsockname()[1]}"
        pid = subprocess.Popen(
            (sys.executable, "-P", "-m", __name__, *cluster.nats.removeprefix("nats://").split(":")),
            stdin=listening.fileno(),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=cluster_env_marker(cluster.name) | {"PYTHONPATH": str(Path(__file__).parents[3])},
            cwd="/",
            start_new_session=True,
        ).pid
    replace_file(_record_path(cluster.name), msgspec.json.encode(_Forwarder(url, pid, start_time(pid) or 0)))
    return url


def is_forwarded(cluster: str, url: str) -> bool:
    """Return True if :func:`forward_bus` has returned this URL for a local cluster."""
    known = _read_record(cluster) if cluster in cluster_names() else None
    return known is not None and known.url == url


def _record_path(cluster: str) -> Path:
    """Each network namespace has its own loopback addresses, and so its own forwarder."""
    return state_directory(cluster) / f"forwarder-{own_netns_cookie()}.json"


def _read_record(cluster: str) -> _Forwarder | None:
    return read_or_set_aside(_record_path(cluster), msgspec.json.Decoder(_Forwarder).decode)


async def forward_port(listening: socket.socket, host: str, port: int) -> None:
    """Forward every connection to an address of the current network namespace, until cancelled."""
    listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
    await (await asyncio.start_server(partial(_forward_connection, host, port), sock=listening)).serve_forever()


async def _forward_connection(
    host: str, port: int, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter
) -> None:
    # Without this, asyncio prints a traceback for each connection that Ctrl-C cancels.
    with closing(to_client), suppress(OSError, asyncio.CancelledError):
        from_server, to_server = await asyncio.open_connection(host, port)
        await asyncio.gather(_copy_stream(from_client, to_server), _copy_stream(from_server, to_client))


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


if __name__ == "__main__":
    asyncio.run(forward_port(socket.socket(fileno=0), sys.argv[1], int(sys.argv[2])))
