"""Starts and queries the node's DNS and proxy components.

They run as detached processes, so that they keep serving while the agent restarts.
"""

import asyncio
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from services.agent.config import Config


def start_detached(module: str, directory: Path, config: Config) -> "subprocess.Popen[bytes]":
    """Start a module in its own session.

    Raises:
        OSError: It failed to start.
    """
    command = [sys.executable, "-P", "-m", module, "--directory", str(directory)]
    command += ["--log-level", config.log.level, "--log-format", config.log.format]
    environment = {name: value for name, value in os.environ.items() if name != "CILIA_CONFIG"}
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, env=environment, cwd="/", start_new_session=True)


async def read_socket(path: Path, seconds: float) -> bytes:
    """Return all that a process writes to a client of its socket.

    Raises:
        OSError: It is not running, or does not respond in time.
    """
    descriptor = os.open(path.parent, os.O_PATH)  # a socket's path has at most 107 bytes
    try:
        async with asyncio.timeout(seconds):
            reader, writer = await asyncio.open_unix_connection(f"/proc/self/fd/{descriptor}/{path.name}")
            with closing(writer):
                return await reader.read()
    finally:
        os.close(descriptor)
