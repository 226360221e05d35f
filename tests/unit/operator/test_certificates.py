"""Tests when the operator polls components for their certificates, with a fake clock."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from cilia.bus import Bus
from cilia.bus.config import BusConfig
from cilia.contracts.messages import OwnCertificate
from cilia.contracts.principals import Principal, Role
from cilia.runtime.errors import NoResponders, Unavailable
from cilia.runtime.pki.authority import issue, make_authority
from services.operator.certificates import OVERDUE_POLL_SECONDS, POLL_SECONDS, Certificates
from services.operator.config import Config
from tests.unit.agent.scripted_bus import ScriptedBus

PEM = make_authority("any", datetime.now(UTC)).certificate.decode()
ROUND_SECONDS = Config(cluster="test").round_seconds


class Cluster(ScriptedBus):
    """Services and a node that show their certificates once they are up; no server answers."""

    def __init__(self, credentials: Path, certificate_days: float = 14) -> None:
        super().__init__()
        self.is_up = False
        self.errors: dict[str, Unavailable] = {}
        self.now = 0.0
        self.questions = 0
        config = Config(cluster="test", nats=BusConfig(tls=credentials), certificate_days=certificate_days)
        self.certificates = Certificates(self.as_bus(), config, lambda: self.now)

    call, call_node = Bus.call, Bus.call_node

    async def request(self, subject: str, *_: object, **__: object) -> OwnCertificate:
        self.questions += ".node1." in subject
        if error := self.errors.get(subject.split(".")[-2]):
            raise error
        if not self.is_up:
            raise Unavailable(subject, "nobody answers")
        return OwnCertificate(PEM)

    async def known_after(self, seconds: float) -> set[str]:
        """Let the operator make its rounds; return whose certificates it knows then."""
        end = self.now + seconds
        while self.now < end:
            known = await self.certificates.poll_expiries(["node1"])
            self.now += ROUND_SECONDS
        return set(known)


async def test_operator_finds_late_starting_component_in_next_certificate_poll(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    assert await cluster.known_after(ROUND_SECONDS) == set()
    cluster.is_up = True
    assert await cluster.known_after(ROUND_SECONDS) >= {"agent.node1", "ipam"}


async def test_component_certificate_is_cached_between_polls(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    cluster.is_up = True
    await cluster.known_after(POLL_SECONDS)
    assert cluster.questions == 1
    cluster.is_up = False
    assert "agent.node1" in await cluster.known_after(POLL_SECONDS)
    assert cluster.questions > 1


async def test_operator_polls_unresponsive_component_with_backoff(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    await cluster.known_after(3 * POLL_SECONDS)
    cluster.questions = 0
    await cluster.known_after(3 * POLL_SECONDS)
    assert 2 <= cluster.questions <= 6


@pytest.mark.parametrize("name", ["mesh", "hubble", "kubernetes"])
async def test_operator_reports_optional_component_unavailable_only_if_it_ran_before(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str
) -> None:
    caplog.set_level("INFO")
    cluster, absent = Cluster(tmp_path), dict[str, Unavailable]({name: NoResponders(name, "certificate")})
    cluster.is_up, cluster.errors = True, absent
    await cluster.known_after(2 * POLL_SECONDS)
    assert caplog.text.count(f"{name} is") == caplog.text.count(f"{name} is not running") == 1
    cluster.errors = {}
    assert name in await cluster.known_after(2 * POLL_SECONDS)
    cluster.errors = absent
    await cluster.known_after(2 * POLL_SECONDS)
    assert f"{name} is unavailable" in caplog.text


async def test_operator_reports_hung_optional_and_missing_required_components(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    cluster = Cluster(tmp_path)
    cluster.errors = {"mesh": Unavailable("mesh", "timeout"), "ipam": NoResponders("ipam", "certificate")}
    await cluster.known_after(ROUND_SECONDS)
    assert "mesh is unavailable" in caplog.text
    assert "ipam is unavailable" in caplog.text


async def test_certificate_with_a_warning_is_polled_in_every_round(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, certificate_days=36_500)
    cluster.is_up = True
    await cluster.known_after(3 * ROUND_SECONDS)
    assert cluster.questions == 3


async def test_overdue_certificate_is_found_on_any_nats_server_until_it_is_renewed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = datetime.now(UTC)
    authority = make_authority("cilia test", now)
    new, old = (issue(authority, Principal(Role.NATS), (), now - timedelta(days=days)) for days in (0, 190))
    shown, cluster = {"nats://a": new, "nats://c": old}, Cluster(tmp_path)

    async def handshake(_: Certificates, url: str) -> str:
        if url not in shown:
            raise ConnectionRefusedError
        return shown[url].certificate.decode()

    monkeypatch.setattr(Certificates, "_handshake", handshake)
    monkeypatch.setattr(BusConfig, "current_urls", lambda _: ("nats://a", "nats://b", "nats://c"))
    await cluster.known_after(ROUND_SECONDS)
    assert cluster.certificates.overdue == {"nats"}
    shown["nats://c"] = new
    await cluster.known_after(OVERDUE_POLL_SECONDS + ROUND_SECONDS)
    assert not cluster.certificates.overdue
