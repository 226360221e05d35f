"""A client and a server that make many short TCP connections in sequence, and count failures.

Each runs as a separate process in a network namespace, so that each can have a CPU. They use
several server ports, because TIME_WAIT blocks a pair of client and server ports for a minute.
"""

import argparse
import json
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from cilia.runtime.net.readiness import readable

MESSAGE: Final = b"sixteen letters."
PATIENCE_SECONDS: Final = 0.9
"""Timeout of a connection. It is under 1 s, so that a retransmitted SYN cannot hide a drop."""
MAX_FAILURES: Final = 20


def serve(ports: Sequence[int]) -> None:
    """Answer each connection with what it sends, and close it, until killed."""
    listening = []
    for port in ports:
        listening.append(socket.create_server(("", port), family=socket.AF_INET6, backlog=1024, dualstack_ipv6=True))
    print("listening", flush=True)
    while True:
        for ready in readable(listening, None):
            connection, _ = ready.accept()
            with closing(connection):
                connection.sendall(connection.recv(64))


def connect(address: str, ports: Sequence[int], count: int) -> dict[str, object]:
    """Make ``count`` connections round-robin, and report failures. Stop after MAX_FAILURES."""
    failures: list[str] = []
    began = time.perf_counter()
    for number in range(count):
        if len(failures) == MAX_FAILURES:
            break
        try:
            with closing(socket.create_connection((address, ports[number % len(ports)]), PATIENCE_SECONDS)) as opened:
                opened.sendall(MESSAGE)
                if opened.recv(64) != MESSAGE:
                    failures.append(f"{number}: another answer")
        except OSError as error:
            failures.append(f"{number}: {error}")
    seconds = time.perf_counter() - began
    return {"count": number + 1, "failed": len(failures), "failures": failures, "seconds": round(seconds, 3)}


def main() -> None:
    """Serve or connect."""
    parser = argparse.ArgumentParser(description=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True)
    verbs.add_parser("serve").add_argument("ports", type=int, nargs="+")
    connecting = verbs.add_parser("connect")
    connecting.add_argument("address")
    connecting.add_argument("count", type=int)
    connecting.add_argument("ports", type=int, nargs="+")
    arguments = parser.parse_args()
    if arguments.verb == "serve":
        serve(arguments.ports)
    json.dump(connect(arguments.address, arguments.ports, arguments.count), sys.stdout)


if __name__ == "__main__":
    main()
