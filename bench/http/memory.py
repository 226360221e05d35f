"""Measures Envoy's memory while 1,000 clients have stopped reading their downloads."""

import resource
import selectors
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.http.scene import ALLOWED, PORT, WITH_FLOWS, Scene, policy
from bench.report import Figure, summarize
from cilia.envoy.processes import read_record
from cilia.kernel.reach.sockets import listen
from cilia.model.http.files import proxy_directory
from laboratory.policies import Policies

DOWNLOADS: Final = 1000
QUIET_SECONDS: Final = 3.0
SOCKET_BYTES: Final = 16 << 10
"""Buffers of the clients and the server. Small ones leave the kernel's TCP memory to Envoy."""


def measure_memory(scene: Scene) -> Iterator[Figure]:
    """Yield Envoy's resident memory when idle, with the downloads, and their ratio."""
    server = scene.cluster.pod(WITH_FLOWS, "bench", "files", {"app": "files"})
    Policies(scene.cluster).apply(policy("files", path=ALLOWED))
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    idle = _envoy_megabytes(scene)
    with listen(server, PORT, socket.SOCK_STREAM) as listening, ExitStack() as stack:
        listening.settimeout(30)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BYTES)
        senders = stack.enter_context(selectors.DefaultSelector())
        for _ in range(DOWNLOADS):
            client = stack.enter_context(scene.clients[WITH_FLOWS].open_socket(socket.SOCK_STREAM, to=server.ipv4))
            client.settimeout(30)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BYTES)
            client.connect((server.ipv4, PORT))
            client.sendall(b"GET /public/file HTTP/1.1\r\nHost: files\r\n\r\n")
            sender = stack.enter_context(listening.accept()[0])
            sender.recv(4096)
            sender.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000000\r\n\r\n")
            sender.setblocking(False)
            senders.register(sender, selectors.EVENT_WRITE, sender)
        block = bytes(1 << 20)
        while ready := senders.select(QUIET_SECONDS):  # a download that Envoy ended raises an error
            for key, _ in ready:
                key.data.send(block)
        paused = _envoy_megabytes(scene)
    yield summarize("http.idle.rss.mb", "MB", [idle])
    yield summarize(f"http.paused_{DOWNLOADS}.rss.mb", "MB", [paused])
    yield summarize(f"http.paused_{DOWNLOADS}.rss.ratio", "ratio", [paused / idle])


def _envoy_megabytes(scene: Scene) -> float:
    if not (envoy := read_record(proxy_directory(scene.cluster.layout.node_state(WITH_FLOWS)), 0)):
        raise RuntimeError(f"the first Envoy of {WITH_FLOWS} has ended")
    return int(Path(f"/proc/{envoy.pid}/statm").read_text().split()[1]) * resource.getpagesize() / 1e6
