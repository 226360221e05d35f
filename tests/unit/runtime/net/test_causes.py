"""Clients of real servers name the cause of a failed connection."""

import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from cilia.bus import BusConfig, open_bus
from cilia.cli.localcluster.credentials import make_credentials
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.causes import describe_failure, describe_grpc_failure
from cilia.runtime.net.tls import CA_FILE
from cilia.store.kvstore import EtcdConfig
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.members import query_members
from laboratory.programs.secured import start_secure_etcd, start_secure_nats
from laboratory.wait import wait_until


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    root = tmp_path_factory.mktemp("causes")
    pki, other = (make_credentials(root / name, "test") for name in ("pki", "other"))
    (other.path / "policy" / CA_FILE).write_bytes((pki.path / "policy" / CA_FILE).read_bytes())
    with ExitStack() as stack:
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        yield SimpleNamespace(
            root=root,
            nats=stack.enter_context(start_secure_nats(tmp_path_factory.mktemp("nats"), pki)).address,
            etcd=stack.enter_context(start_secure_etcd(tmp_path_factory.mktemp("etcd"), pki)).address,
            closed="{}:{}".format(*closed.getsockname()),
            silent="{}:{}".format(*silent.getsockname()),
        )


@pytest.mark.parametrize(
    ("server", "credentials", "cause"),
    [
        ("closed", "pki/ipam", "connection refused"),
        ("silent", "pki/ipam", "timed out"),
        ("nats", "other/ipam", "the server's certificate is not valid"),
        ("nats", "other/policy", "this client's certificate"),
        ("nats", "pki/keeper", "permission denied"),
        ("nats", "missing", "no usable credentials: No such file"),
    ],
)
async def test_nats_client_logs_and_reports_why_it_cannot_connect(site, caplog, server, credentials, cause):
    address = getattr(site, server)
    config = BusConfig(urls=(f"nats://user:hidden@{address}",), tls=site.root / credentials)
    async with open_bus(config, cluster="test", name="ipam.a") as bus:
        await wait_until(lambda: cause in bus.problem, seconds=20)
        assert bus.problem.startswith(f"not connected to NATS: {address}: ")
        with pytest.raises(Unavailable, match=cause):
            await bus.publish("any", b"")
        await bus.on_error(OSError())
        assert caplog.text.count(bus.problem.partition(": ")[2]) == 1
    assert "hidden" not in caplog.text


@pytest.mark.parametrize(
    ("server", "credentials", "cause"),
    [
        ("closed", "pki/ipam", "connection refused"),
        ("etcd", "other/ipam", "the server's certificate"),
        ("etcd", "other/policy", "this client's certificate"),
        ("etcd", "", "both ends use TLS"),
    ],
)
async def test_etcd_member_status_names_why_the_client_cannot_connect(site, server, credentials, cause):
    config = EtcdConfig(endpoints=(getattr(site, server),), tls=site.root / credentials if credentials else None)
    channel = Channel(config)

    async def is_named():
        (member,) = await query_members(channel, config)
        print(member.problem)
        return cause in member.problem

    try:
        await wait_until(is_named, seconds=20)
    finally:
        await channel.close()


def test_failed_name_lookup_is_named():
    assert describe_failure(socket.gaierror(-2, "Name not known")) == "name lookup failed (Name not known)"
    assert describe_grpc_failure("errors resolving etcd:2379: [Timeout]") == "name lookup failed"


def test_refusals_by_all_addresses_of_a_name_are_one_cause():
    each = "[Errno 111] Connect call failed ('::1', 1), [Errno 111] Connect call failed ('127.0.0.1', 1)"
    assert describe_failure(OSError(f"Multiple exceptions: {each}")) == "connection refused"
