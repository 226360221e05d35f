"""Requests from pods and hosts, by sockets that this process opens in their namespaces."""

import asyncio
import json
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import http_get
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.control_plane import SERVICE_ADDRESS
from laboratory.kubernetes.node import Node
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import PORT

ANSWER_SECONDS: Final = 10.0
"""Time for an answer that is expected: the server may wait long for a processor."""
SILENCE_SECONDS: Final = 1.5
"""Time after which an answer that isn't expected is taken not to come."""


def fetch(client: Machine, address: str, port: int = PORT, *, seconds: float = ANSWER_SECONDS) -> str | None:
    """Return the name of the pod that answers; None if none does."""
    return asyncio.run(http_get(client, address, port, seconds=seconds))


def connects(client: Machine, address: str, port: int = PORT, *, seconds: float = SILENCE_SECONDS) -> bool:
    """Tell whether a connection is made in time; the server's kernel does that, not its process."""
    with client.open_socket(socket.SOCK_STREAM, to=address) as opened:
        opened.settimeout(seconds)
        return opened.connect_ex((address, port)) == 0


def ask_on(node: Node, address: str, port: int, path: str = "/") -> str:
    """Return all of the answer that a process of a node gets; only its sockets are balanced."""
    request = f"exec 3<>/dev/tcp/{address}/{port} && printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' >&3 && cat <&3"
    return node.run("sh", "-c", f'timeout {ANSWER_SECONDS} bash -c "{request}" || true')


def api_version(cluster: KubernetesCluster, client: Machine, *, idle_seconds: float = 0) -> dict[str, str]:
    """Return the API server's version, which a pod requests over TLS at the Service's address."""
    trust = ssl.create_default_context(cafile=cluster.control_plane.credentials.authority)
    with client.open_socket(socket.SOCK_STREAM, to=SERVICE_ADDRESS) as plain:
        plain.settimeout(30)
        plain.connect((SERVICE_ADDRESS, 443))
        with trust.wrap_socket(plain, server_hostname=SERVICE_ADDRESS) as secured, secured.makefile("rb") as answer:
            time.sleep(idle_seconds)
            secured.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            return dict(json.loads(answer.read().partition(b"\r\n\r\n")[2]))


def reaches(client: Machine, server: Machine) -> bool:
    """Tell whether a pod answers at each of its addresses."""
    return all(fetch(client, address, seconds=SILENCE_SECONDS) == server.name for address in server.addresses)


def is_kept_from(client: Machine, server: Machine) -> bool:
    """Tell whether a pod answers at none of its addresses."""
    return not any(fetch(client, address, seconds=SILENCE_SECONDS) for address in server.addresses)


def wait_for_answers(client: Machine, address: str, port: int, names: set[str]) -> None:
    """Wait until these pods answer at a service's address, and only these."""

    def answered() -> bool:
        heard: set[str | None] = set()
        for _ in range(20 * len(names)):
            heard.add(fetch(client, address, port, seconds=SILENCE_SECONDS))
            if not heard <= names:
                return False
        return heard == names

    block_until(answered)


@contextmanager
def steady_requests(client: Machine, address: str, port: int) -> Iterator[list[str | None]]:
    """Make one request after the other during the block; yields who answered each, or None."""
    answers: list[str | None] = []
    ended = threading.Event()

    def ask() -> None:
        while not ended.wait(0.05):
            answers.append(fetch(client, address, port))

    with ThreadPoolExecutor(1) as thread:
        asking = thread.submit(ask)
        try:
            block_until(lambda: answers)
            yield answers
        finally:
            ended.set()
        asking.result()
