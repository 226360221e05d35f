"""Makes NATS and etcd reload their credentials after ``cilia pki`` has changed them.

The servers do not reread all credential files by themselves. Cilia's own systemd units, images and
clusters trigger the reload automatically (``deploy/on-change``).
"""

import asyncio
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final
from urllib.parse import urlsplit

from cilia.bus import BusConfig, connect_bus
from cilia.bus.rpc.fanout import Fanout
from cilia.cli.commands.local.cluster import reload_credentials
from cilia.cli.commands.output import hint_if_slow, inform
from cilia.cli.localcluster.discovery import credentials_directory, find_cluster
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty, OwnCertificate
from cilia.contracts.principals import OPTIONAL, SERVICES, Principal, Role
from cilia.contracts.replicas import PROCESS_CERTIFICATE
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.net.netns import enter, inside
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE
from cilia.runtime.pki.authority import expiry
from cilia.runtime.pki.directory import CRL_FILE, PkiDirectory
from cilia.runtime.pki.renewal import is_overdue, is_same_holder

HANDSHAKE_SECONDS: Final = 3.0
NATS_PORT: Final = 4222
RELOAD_SECONDS: Final = 15.0
DELAY_SECONDS: Final = 0.1
UNREACHABLE_TEXT: Final = (
    "nats-server was not reached (see --nats): the change takes effect when it reloads its certificates"
)
OUTDATED: Final = "nats-server has not loaded the newest certificates: copy them to its machine, and reload it (SIGHUP)"


@contextmanager
def reloading_servers(directory: PkiDirectory, nats: str | None) -> Iterator[None]:
    """After the block has changed credentials, wait until NATS has loaded them.

    The servers of a local cluster are reloaded here. A note is printed if NATS is unreachable, or
    still uses the old certificate after the wait.

    Args:
        nats: NATS URLs. If None, the local cluster that the directory belongs to is used, if any.
    """
    before = _etcd_startup_files(directory)
    yield
    with hint_if_slow("waiting for the servers to reload their certificates"):
        if _is_of_local_cluster(directory):
            reload_credentials(directory.cluster, restart_etcd=_etcd_startup_files(directory) != before)
        deadline = time.monotonic() + RELOAD_SECONDS
        while (newest := nats_has_newest(directory, nats)) is False and time.monotonic() < deadline:
            time.sleep(DELAY_SECONDS)
    if not newest:
        inform(UNREACHABLE_TEXT if newest is None else OUTDATED)


def nats_has_newest(directory: PkiDirectory, nats: str | None) -> bool | None:
    """Return whether nats-server has loaded its newest certificate, and thus the newest
    permissions.

    Return None if it is unreachable. A stopped server loads everything when it starts.
    """
    newest = (directory.of(Principal(Role.NATS)) / CERTIFICATE).read_text()
    if nats is None and _is_of_local_cluster(directory):
        local = find_cluster(directory.cluster)
        with inside(local.hub_path):
            shown = [_fetch_certificate(local.nats)]
    else:
        shown = [_fetch_certificate(url) for url in (nats or "").split(",") if url]
    if any(certificate and not _is_up_to_date(certificate, newest) for certificate in shown):
        return False
    return True if shown and all(shown) else None


async def compare_certificates(directory: PkiDirectory, nats: str | None) -> Mapping[Principal, bool | None]:
    """Return whether each agent and component uses the certificate that is in the directory.

    The value is None for a process that did not respond.

    Raises:
        Unavailable: NATS is unreachable.
    """
    if nats is None:
        if not _is_of_local_cluster(directory):
            raise Unavailable("bus", "specify the URL of the NATS server with --nats")
        local = find_cluster(directory.cluster)
        enter(local.hub_path)
        nats = local.nats
    caller = Principal(Role.OPERATOR)  # this role has the permission to query certificates
    config = BusConfig(urls=tuple(nats.split(",")), tls=directory.of(caller), connect_seconds=HANDSHAKE_SECONDS)
    async with connect_bus(config, cluster=directory.cluster, name=f"{caller}.pki") as bus:
        requested = [each for each in directory.holders() if each.role in (Role.AGENT, *SERVICES, *OPTIONAL)]
        nodes = [NodeName(each.name) for each in requested if each.role is Role.AGENT]
        of_agents = await Fanout(bus, PROCESS_CERTIFICATE, Empty()).gather(nodes, HANDSHAKE_SECONDS)

        async def has_newest(principal: Principal) -> bool | None:
            if principal.role is Role.AGENT:
                reply = of_agents[NodeName(principal.name)]
            else:
                try:
                    reply = await bus.call(PROCESS_CERTIFICATE.of(principal.role), Empty(), timeout=HANDSHAKE_SECONDS)
                except (Refused, Unavailable) as error:
                    reply = error
            if not isinstance(reply, OwnCertificate):
                return None
            return _is_up_to_date(reply.pem, (directory.of(principal) / CERTIFICATE).read_text())

        responses = zip(requested, await asyncio.gather(*map(has_newest, requested)), strict=True)
        return {each: has for each, has in responses if has is not None or each.role not in OPTIONAL}


def _is_up_to_date(shown: str, newest: str) -> bool:
    """Return True if a process has the newest key. Its machine has days to fetch a renewal."""
    held, wanted = shown.encode(), newest.encode()
    return is_same_holder(held, wanted) and (expiry(held) >= expiry(wanted) or not is_overdue(held, datetime.now(UTC)))


def _fetch_certificate(url: str) -> str:
    """Return a server's PEM certificate, or an empty string if it is unreachable."""
    server = urlsplit(url)
    try:
        address = (server.hostname or "", server.port or NATS_PORT)
        return ssl.get_server_certificate(address, timeout=HANDSHAKE_SECONDS)
    except OSError:
        return ""


def _is_of_local_cluster(directory: PkiDirectory) -> bool:
    return directory.path == credentials_directory(directory.cluster)


def _etcd_startup_files(directory: PkiDirectory) -> list[bytes]:
    """Return etcd's trusted authorities and its revocation list.

    If they change, etcd must restart, because only a restart closes its existing connections.
    """
    files = (directory.of(Principal(Role.ETCD)) / name for name in (CA_FILE, CRL_FILE))
    return [file.read_bytes() for file in files if file.exists()]
