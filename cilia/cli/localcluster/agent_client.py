"""A blocking client for the API on an agent's Unix socket, for programs without an event loop."""

import socket
from pathlib import Path

import msgspec

from cilia.contracts import agent
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.messages import Reply
from cilia.runtime.errors import Failure, Refused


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
    request = agent.Call(call.name, msgspec.Raw(msgspec.json.encode(arguments)))
    with socket.socket(socket.AF_UNIX) as stream, stream.makefile("rb") as lines:
        stream.settimeout(timeout_seconds)
        try:
            stream.connect(str(path))
        except OSError as error:
            raise AgentUnreachable(path, error.strerror or str(error)) from error
        try:
            stream.sendall(msgspec.json.encode(request) + b"\n")
            line = lines.readline()
        except OSError as error:
            raise AgentUnreachable(path, str(error)) from error
    if not line:
        raise AgentUnreachable(path, "the agent closed the connection without a response")
    response: Reply[R] = msgspec.json.decode(line, type=Reply[call.reply])  # type: ignore[name-defined]
    if response.problem is not None:
        raise Refused(response.problem)
    assert response.ok is not None
    return response.ok
