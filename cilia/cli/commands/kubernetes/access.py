"""Gets the NATS address and the admin credentials of a Cilia installation on Kubernetes."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec

from cilia.cli.commands.kubernetes.objects import Secret
from cilia.cli.commands.kubernetes.programs import ProgramFailed, Programs, programs_for
from cilia.cli.commands.kubernetes.servers import read_servers
from cilia.contracts.installation import ADMIN_SECRET, CLUSTER_KEY, URLS_KEY
from cilia.contracts.servers import SERVERS_FILE
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.errors import Failure, Unavailable
from cilia.runtime.files.disk import replace_file
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY

REFRESH_SECONDS: Final = 10.0


@contextmanager
def open_access(cluster: str) -> Iterator[tuple[str, tuple[str, ...], Path]]:
    """Yield the cluster's name, its NATS URLs, and a temporary directory with the credentials.

    Raises:
        Unavailable: The Secret cannot be read, or does not exist yet.
    """
    try:
        files = programs_for(cluster).get(Secret, "secret", ADMIN_SECRET).data
    except ProgramFailed as error:
        raise Unavailable("Cilia in Kubernetes", str(error)) from error
    with TemporaryDirectory(prefix="cilia-") as directory:
        for name in (CA_FILE, CERTIFICATE, KEY):
            Path(directory, name).write_bytes(files[name])
        yield files[CLUSTER_KEY].decode(), tuple(files[URLS_KEY].decode().split(",")), Path(directory)


@asynccontextmanager
async def follow_servers(cluster: str, directory: Path) -> AsyncIterator[Path | None]:
    """Keep a copy of the manager's list of servers current in a directory, and yield its path.

    Yield None if there is no list, or the user may not read it. The Secret's URLs then apply.
    """
    programs, path = programs_for(cluster).with_timeout(), directory / SERVERS_FILE
    if not (listed := _fetch_servers(programs)):
        yield None
        return
    replace_file(path, listed)

    async def refresh() -> None:
        while True:
            await asyncio.sleep(REFRESH_SECONDS)
            if current := await asyncio.to_thread(_fetch_servers, programs):
                replace_file(path, current)

    task = asyncio.create_task(refresh(), name="list of servers")
    try:
        yield path
    finally:
        await cancel_all(task)


def _fetch_servers(programs: Programs) -> bytes:
    try:
        servers = read_servers(programs)
    except Failure:
        return b""
    return msgspec.json.encode(servers) if servers else b""
