"""A blocking client for the API on an agent's Unix socket, for programs without an event loop."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from cilia.contracts import agent
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.messages import Message, Reply
from cilia.errors import Failure, Refused


class AgentUnreachable(Failure):
    """The agent does not respond on its socket."""

    exit_code = 3

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"cannot reach the agent at {path}: {reason}")


def call(path: Path, call: Call[Q, R], arguments: Q, *, timeout_seconds: float = 15.0) -> R:
    """Send one request to an agent, and return the response (see :mod:`cilia.contracts.agent`).

    Raises:
        AgentUnreachable: The connection failed or timed out.
        Refused: The agent rejected the request.
    """
    with _connect(path, timeout_seconds) as stream:
        line = _ask(path, stream, call.name, arguments)
    answer: Reply[R] = msgspec.json.decode(line, type=Reply[call.reply])  # type: ignore[name-defined]
    if answer.problem is not None:
        raise Refused(answer.problem)
    assert answer.ok is not None
    return answer.ok


@contextmanager
def _connect(path: Path, timeout_seconds: float) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as stream:
        stream.settimeout(timeout_seconds)
        try:
            stream.connect(str(path))
        except OSError as error:
            raise AgentUnreachable(path, error.strerror or str(error)) from error
        yield stream


def _send(stream: socket.socket, name: str, arguments: Message) -> None:
    stream.sendall(msgspec.json.encode(agent.Call(name, msgspec.Raw(msgspec.json.encode(arguments)))) + b"\n")


def _ask(path: Path, stream: socket.socket, name: str, arguments: Message) -> bytes:
    try:
        _send(stream, name, arguments)
        with stream.makefile("rb") as lines:
            line = lines.readline()
    except OSError as error:
        raise AgentUnreachable(path, str(error)) from error
    if not line:
        raise AgentUnreachable(path, "the agent closed the connection without a response")
    return line
