"""Tests which certificates the gateway passes to the issuer, and what the remote cluster stores."""

import asyncio
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cilia.contracts.mesh import Remote
from cilia.contracts.mesh_service import PeerCredentials
from cilia.contracts.principals import Principal, Role
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.authority import LIFETIME, expiry, issue, make_authority
from cilia.runtime.pki.issuer import serve_requests
from cilia.runtime.pki.renewer import renew_shown
from laboratory.programs.servers import free_port
from laboratory.wait import wait_until
from services.mesh.imports.dial import Dialler
from services.mesh.imports.renewal import Renewal
from tests.services.kubernetes.issuers import listens
from tests.unit.mesh.gateway.conftest import East
from tests.unit.mesh.imports.exports import membership

NOW = datetime.now(UTC)
LONG_AGO = NOW - LIFETIME - timedelta(days=30)


@pytest.fixture(autouse=True)
async def issuer(servers: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[None]:
    pki, address = servers[0], f"127.0.0.1:{free_port()}"
    monkeypatch.setattr("services.mesh.gateway.subsystem.find_issuers", lambda _: [address])
    serving = asyncio.create_task(serve_requests(address, pki.of(Principal(Role.NATS)), partial(renew_shown, pki), {}))
    await wait_until(lambda: listens(address))
    yield
    await cancel_all(serving)


def read_credentials(place: Path) -> PeerCredentials:
    return PeerCredentials(*((place / name).read_text() for name in (CA_FILE, CERTIFICATE, KEY)))


async def renew(east: East, held: PeerCredentials) -> PeerCredentials | str:
    """Return the credentials that the remote cluster stores, or else its problem."""
    stored: list[PeerCredentials] = []

    class Store:
        async def write_credentials(self, credentials: PeerCredentials, _: Remote) -> None:
            stored.append(credentials)

    await wait_until(lambda: listens(east.address))
    renewal, remote = Renewal(Store(), tuple), Remote(membership(), (east.address,))
    running = asyncio.create_task(renewal.run(Dialler(remote, msgspec.json.encode(held))))
    try:
        return await wait_until(lambda: stored[0] if stored else renewal.problem)
    finally:
        await cancel_all(running)


async def test_remote_cluster_renews_its_expired_certificate_and_keeps_its_key(east: East, tmp_path: Path) -> None:
    east.connect("west", tmp_path, LONG_AGO)
    renewed = await renew(east, held := read_credentials(tmp_path))
    assert isinstance(renewed, PeerCredentials)
    assert (renewed.key, renewed.authorities) == (held.key, held.authorities)
    assert expiry(renewed.certificate.encode()) > NOW + LIFETIME - timedelta(days=1)


@pytest.mark.parametrize("reason", ["is revoked", "is not connected", "revoked or replaced"])
async def test_certificate_that_lost_its_access_is_not_renewed(east: East, tmp_path: Path, reason: str) -> None:
    east.connect("west", tmp_path, LONG_AGO)
    held = read_credentials(tmp_path)
    if reason == "is revoked":
        east.pki.revoke([Principal(Role.PEER, "west")], NOW)
    elif reason == "is not connected":
        east.remotes.clear()
    else:
        east.connect("west", tmp_path)
    assert reason in await renew(east, held)


async def test_gateway_renews_no_certificate_of_another_role_or_authority(east: East, tmp_path: Path) -> None:
    east.connect("west", tmp_path)
    east.pki.issue([agent := Principal(Role.AGENT, "west")], (), LONG_AGO)
    east.pki.issue([], (), NOW)  # the issuer's own certificate was backdated too
    held = read_credentials(east.pki.of(agent))
    assert "only remote clusters" in await renew(east, held)
    forged = issue(make_authority("cilia east", NOW), Principal(Role.PEER, "west"), (), LONG_AGO)
    foreign = PeerCredentials(held.authorities, forged.certificate.decode(), forged.key.decode())
    assert "has not signed" in await renew(east, foreign)
