"""Entry point of ``cilia-proxy``. It exits when the node no longer needs Envoy."""

import asyncio
import fcntl
import os
import signal
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec

from cilia.model.http.files import CONTROL_SOCKET, STATE_FILE
from cilia.runtime.errors import Failure
from cilia.runtime.process.lifecycle import run_service, stop_on_signals, supervise
from services.proxy.config import Config
from services.proxy.supervisor import Supervisor


async def run(config: Config) -> None:
    """Supervise Envoy until a signal arrives or the state file is gone."""
    os.umask(0o077)
    async with stop_on_signals(signal.SIGTERM, signal.SIGINT) as stop:
        try:
            directory = _lock(config.directory)
            supervisor = Supervisor(directory, stop)
            await supervisor.open()
            control = await asyncio.start_unix_server(partial(_send_status, supervisor), directory / CONTROL_SOCKET)
        except BlockingIOError:
            raise Failure(f"directory = '{config.directory}': another cilia-proxy already uses it") from None
        except OSError as error:
            advice = "run as root, on the subdirectory 'proxy' that the agent creates in its state_directory"
            raise Failure(f"directory = '{config.directory}': {error.strerror}; {advice}") from error
        loops = {
            "reconcile": supervisor.reconcile,
            "check": supervisor.check_periodically,
            "streams": supervisor.revoke_streams,
            "pipe": supervisor.pipe.run,
        }
        with closing(control):
            await supervise(loops, stop=stop)
        (directory / CONTROL_SOCKET).unlink(missing_ok=True)
        await supervisor.close()


def _lock(directory: str) -> Path:
    """Lock the directory until the process ends. Return a path that is short enough for sockets."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    if Path(directory, STATE_FILE).exists():
        os.chmod(descriptor, 0o700)  # the kubelet creates it readable by everyone
    return Path(f"/proc/self/fd/{descriptor}")


async def _send_status(supervisor: Supervisor, _reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    # Python 3.11 logs a handler that is cancelled at exit as a failure.
    with closing(writer), suppress(asyncio.CancelledError):
        status = await supervisor.sync()
        if not writer.is_closing():
            writer.write(msgspec.json.encode(status))


def main() -> None:
    """Entry point of ``cilia-proxy``."""
    run_service("proxy", Config, run)


if __name__ == "__main__":
    main()
