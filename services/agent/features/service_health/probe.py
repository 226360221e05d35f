"""Runs one backend health check from the host's stack, with limits on time and response size."""

import asyncio
import errno
import re
import socket
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import quote

from cilia.kernel.reach.timeouts import sliced_timeout
from cilia.runtime.concurrency.backoff import Backoff
from services.agent.features.service_health.results import Target

MAX_BYTES: Final = 4096
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.01, 1.0
# The groups are not possessive, because Python before 3.11.5 matches such groups wrongly.
STATUS_LINE: Final = re.compile(rb"(?:HTTP/1\.1 1\d\d(?:[^\r]*+\r\n)(?:[^\r]++\r\n)*\r\n)*HTTP/1\.[01] ([2-9]\d\d)\s")
"""Matches the final status of a response, after any interim responses (RFC 9110, 15.2)."""
LOCAL_ERRORS: Final = frozenset((errno.EADDRNOTAVAIL, errno.ENOBUFS, errno.ENOMEM))


async def probe(target: Target, is_alive: Callable[[str], Awaitable[bool]]) -> str:
    """Return why a backend fails its check, or an empty string if it passes.

    Args:
        is_alive: Returns True if a node's kernel responds to probes.

    Raises:
        OSError: The check is inconclusive. Either this node lacks socket resources, or the probe
            timed out on a node that still forwards without its agent, where policy may have dropped
            it.
    """
    address, loop = target.backend.address, asyncio.get_running_loop()
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as opened:
        opened.setblocking(False)
        try:
            async with sliced_timeout(target.check.timeout_seconds):
                await loop.sock_connect(opened, (address, target.port))
                if not target.check.path:
                    return ""
                await loop.sock_sendall(opened, _request(target))
                return await _evaluate_response(opened)
        except TimeoutError:
            if target.absent_node and await is_alive(target.absent_node):
                raise
            return f"no response within {target.check.timeout_seconds:g} s"
        except OSError as error:
            if error.errno in LOCAL_ERRORS:
                raise
            return errno.errorcode.get(error.errno or 0, str(error))


def _request(target: Target) -> bytes:
    address, path = target.backend.address, quote(target.check.path, safe="/?&=%:@+,;!$'()*")
    host = f"[{address}]" if ":" in address else address
    head = f"GET {path} HTTP/1.1\r\nHost: {host}:{target.port}\r\nUser-Agent: cilia-check\r\nConnection: close\r\n\r\n"
    return head.encode()


async def _evaluate_response(opened: socket.socket) -> str:
    response, backoff = b"", Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
    while len(response) < MAX_BYTES and (more := await asyncio.get_running_loop().sock_recv(opened, MAX_BYTES)):
        response += more
        if status := STATUS_LINE.match(response):
            return "" if status[1].startswith((b"2", b"3")) else f"status {status[1].decode()}"
        await backoff.sleep()  # a backend that sends byte by byte must not keep the agent busy
    return "no valid HTTP response"
