"""The agent's file for the DNS proxy, and its warnings about ``cilia-dns``."""

import socket
import time
from unittest.mock import Mock

import msgspec
import pytest

from cilia.model.dns.files import PROXY_FILE, STATUS_SOCKET, ProxySettings
from cilia.model.dns.message import Rcode
from services.agent.base.config import Config
from services.agent.base.datapath.loader.settings import DnsDenial
from services.agent.features.dns import process
from services.agent.features.dns.settings import DnsConfig


@pytest.fixture
def ports():
    return {53}


@pytest.fixture
def subsystem(tmp_path, ports):
    settings = DnsConfig(denial=DnsDenial.REFUSED, start_process=False)
    config = Config(
        node="node1", ipv4="192.0.2.1", state_directory=str(tmp_path), pin_directory=str(tmp_path), dns=settings
    )
    return process.DnsProcessSubsystem(
        config, Mock(devices=Mock(mtu_bytes=1450)), Mock(dns_ports=lambda: frozenset(ports))
    )


async def test_dns_proxy_config_is_removed_shortly_after_last_dns_rule_is_deleted(subsystem, ports, tmp_path):
    file = tmp_path / "dns" / PROXY_FILE
    await subsystem.check(0)
    ports.clear()
    subsystem.policy_changed()
    assert await subsystem.check(process.LINGER_SECONDS - 1)
    written = msgspec.json.decode(file.read_bytes(), type=ProxySettings)
    assert (written.ports, written.denial_rcode, written.mtu_bytes) == ((53,), Rcode.REFUSED, 1450)
    assert not await subsystem.check(process.LINGER_SECONDS)
    assert not file.exists()
    assert not any(subsystem.warnings())


async def test_agent_does_not_warn_while_dns_proxy_is_starting(subsystem):
    await subsystem.check(time.monotonic())
    assert not any(subsystem.warnings())


async def test_missing_or_frozen_dns_proxy_causes_warning(subsystem, tmp_path, monkeypatch):
    await subsystem.check(0)
    assert "DNS over TCP under DNS rules, but it is not running" in "".join(subsystem.warnings())
    monkeypatch.setattr(process, "STATUS_SECONDS", 0.01)
    monkeypatch.chdir(tmp_path / "dns")
    with socket.create_server(STATUS_SOCKET, family=socket.AF_UNIX):
        await subsystem.check(1)
    assert "does not respond" in "".join(subsystem.warnings())


async def test_dns_proxy_config_write_failure_warns_and_retries(subsystem, tmp_path):
    (tmp_path / "dns").touch()
    assert await subsystem.check(0)
    assert "failed to configure the proxy" in "".join(subsystem.warnings())
