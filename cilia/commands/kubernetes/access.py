"""Gets the NATS address and the admin credentials of a Cilia installation on Kubernetes."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from cilia.commands.kubernetes.objects import Secret
from cilia.commands.kubernetes.programs import ProgramFailed, programs_for
from cilia.contracts.installation import ADMIN_SECRET, CLUSTER_KEY, URLS_KEY
from cilia.errors import Unavailable
from cilia.net.tls import CA_FILE, CERTIFICATE, KEY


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
