"""Users, tokens and certificates against a real etcd."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from msgspec.structs import replace

from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.principals import Principal, Role
from cilia.runtime.configuration.config import Secret
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import CA_FILE, Credentials
from cilia.runtime.pki.authority import LIFETIME
from cilia.runtime.pki.directory import PkiDirectory
from cilia.store.kvstore import EtcdConfig, NotAuthorised, OutOfSpace, connect_kvstore
from cilia.store.kvstore.snapshot import save_snapshot
from cilia.store.kvstore.users import enforce_permissions
from laboratory.programs.secured import as_client_of_etcd, start_secure_etcd
from laboratory.programs.servers import Server, free_port, start_etcd

USERS = """
user add root:secret
user grant-role root root
user add reader:secret
role add reader
role grant-permission reader --prefix=true read w/
user grant-role reader reader
auth enable
"""


def etcdctl(server: Server, command: str, stdin: str = "") -> None:
    subprocess.run(
        ["etcdctl", "--endpoints", server.address, *command.split()],
        env={"ETCDCTL_API": "3", "PATH": os.environ["PATH"]},
        input=stdin.encode(),
        capture_output=True,
        check=True,
    )


@pytest.fixture
def guarded(server: Server) -> Server:
    for command in USERS.strip().splitlines():
        etcdctl(server, command)
    return server


@pytest.mark.parametrize(("user", "password"), [("", ""), ("root", "wrong"), ("nobody", "secret")])
async def test_etcd_authentication_error_names_user(guarded: Server, user: str, password: str) -> None:
    config = EtcdConfig(endpoints=(guarded.address,), user=user, password=Secret(password))
    with pytest.raises(NotAuthorised, match=f"etcd refuses user '{user}'"):
        async with connect_kvstore(config) as etcd:
            await etcd.get("w/1")


async def test_etcd_permission_error_names_user(guarded: Server) -> None:
    async with connect_kvstore(
        EtcdConfig(endpoints=(guarded.address,), user="reader", password=Secret("secret"))
    ) as etcd:
        assert await etcd.get("w/1") is None
        with pytest.raises(NotAuthorised, match=r"'reader': .*permission denied"):
            await etcd.put("w/1", b"")
        with pytest.raises(NotAuthorised, match=r"'reader': .*permission denied"):
            await anext(etcd.watch("z/", 1))


async def test_invalidated_etcd_auth_token_is_renewed_for_calls_and_watches(guarded: Server) -> None:
    async with connect_kvstore(
        EtcdConfig(endpoints=(guarded.address,), user="root", password=Secret("secret"))
    ) as etcd:
        revision = await etcd.put("w/1", b"")
        etcdctl(
            guarded, "--user root:secret user passwd root --interactive=false", stdin="secret\n"
        )  # drops its tokens
        async with asyncio.timeout(30), aclosing(etcd.watch("w/", revision)) as batches:
            assert (await anext(batches)).revision == revision
        etcdctl(guarded, "--user root:secret user passwd root --interactive=false", stdin="secret\n")
        records = await asyncio.gather(*(etcd.get("w/1") for _ in range(30)), etcd.put("w/2", b""))
        assert None not in records


def as_reader(server: Server) -> EtcdConfig:
    return EtcdConfig(endpoints=(server.address,), user="reader", password=Secret("secret"))


async def test_non_root_etcd_user_sees_leader_and_alarms_of_member(tmp_path: Path) -> None:
    with start_etcd(tmp_path, ["--quota-backend-bytes=1000000"]) as server:
        for command in USERS.strip().splitlines():
            etcdctl(server, command)
        config = as_reader(server)
        async with connect_kvstore(config) as reader, connect_kvstore(replace(config, user="root")) as root:
            (member,) = await reader.members(config)
            assert (member.problem, member.has_leader, member.alarms) == ("", True, ())
            assert 0 < member.size_bytes < 1_000_000
            with suppress(OutOfSpace):
                while True:
                    await root.put("ballast", bytes(300_000))
            (member,) = await reader.members(config)
            assert (member.problem, member.has_leader, member.alarms) == ("", True, ("NOSPACE",))


async def test_non_root_etcd_user_sees_that_member_lost_quorum(guarded: Server) -> None:
    config = as_reader(guarded)
    async with connect_kvstore(config) as etcd:
        etcdctl(guarded, f"--user root:secret member add absent --peer-urls http://127.0.0.1:{free_port()}")
        async with asyncio.timeout(30):
            while (member := (await etcd.members(config))[0]).has_leader or member.problem:  # noqa: ASYNC110
                await asyncio.sleep(0.1)


async def test_etcd_member_is_reported_healthy_after_auth_token_is_invalidated(guarded: Server) -> None:
    config = as_reader(guarded)
    async with connect_kvstore(config) as etcd:
        etcdctl(guarded, "--user root:secret user passwd reader --interactive=false", stdin="secret\n")
        (member,) = await etcd.members(config)
        assert (member.problem, member.has_leader) == ("", True)


async def test_etcd_snapshot_permission_error_names_required_root_role(guarded: Server, tmp_path: Path) -> None:
    with pytest.raises(NotAuthorised, match="Maintenance/Snapshot needs etcd's root role"):
        await save_snapshot(as_reader(guarded), tmp_path / "backup.db")


@pytest.fixture
def pki(tmp_path: Path) -> PkiDirectory:
    return make_credentials(tmp_path / "pki", "test", "agent.n1", "peer.west")


@pytest.fixture
def secure(tmp_path: Path, pki: PkiDirectory) -> Iterator[Server]:
    with start_secure_etcd(tmp_path, pki) as server:
        yield server


async def test_component_has_read_only_access_to_etcd_keys_of_other_components(
    secure: Server, pki: PkiDirectory
) -> None:
    for _ in range(2):  # the second time all is there already
        await enforce_permissions(as_client_of_etcd(secure, pki, "keeper"), "test")
    keys = Keys("test")
    async with (
        connect_kvstore(as_client_of_etcd(secure, pki, "ipam")) as ipam,
        connect_kvstore(as_client_of_etcd(secure, pki, "policy")) as policy,
    ):
        revision = await ipam.put(keys.node(NodeName("n1")), b"x")
        assert await policy.get(keys.node(NodeName("n1"))) is not None
        async with aclosing(policy.watch(keys.root, revision)) as batches:
            assert (await anext(batches)).revision == revision
        forbidden = (keys.policy("a"), keys.policy_revisions + "a", Keys("other").node(NodeName("n1")), "x")
        for key in (*forbidden, keys.leader("policy")):
            with pytest.raises(NotAuthorised, match=r"refuses user .*ipam'.*permission denied"):
                await ipam.put(key, b"")
        with pytest.raises(NotAuthorised, match="permission denied"):
            await ipam.range("cilia/")
        with pytest.raises(NotAuthorised, match=r"permission denied; .* needs etcd's root role"):
            await enforce_permissions(as_client_of_etcd(secure, pki, "ipam"), "test")


async def test_component_sees_size_of_etcd_with_tls_and_users(secure: Server, pki: PkiDirectory) -> None:
    await enforce_permissions(as_client_of_etcd(secure, pki, "keeper"), "test")
    config = as_client_of_etcd(secure, pki, "ipam")
    async with connect_kvstore(config) as etcd:
        (member,) = await etcd.members(config)
    assert 0 < member.size_bytes < member.quota_bytes == 2 << 30


async def test_etcd_rejects_certificates_of_components_that_need_no_etcd_access(
    secure: Server, pki: PkiDirectory
) -> None:
    for name in ("agent.n1", "peer.west", "nats", "etcd"):
        config = replace(as_client_of_etcd(secure, pki, name), timeout_seconds=1)
        with pytest.raises(Unavailable, match=f"etcd at {secure.address}"):
            async with connect_kvstore(config):
                pass


async def test_etcd_calls_watches_and_leases_survive_certificate_rotation(secure: Server, pki: PkiDirectory) -> None:
    ipam = Principal(Role.IPAM)
    config = replace(as_client_of_etcd(secure, pki, "ipam"), timeout_seconds=20)
    async with connect_kvstore(config) as etcd:
        lease, first = await etcd.grant(300), await etcd.put("w/0", b"")
        async with aclosing(etcd.watch("w/", first)) as batches:
            assert (await anext(batches)).revision == first
            pki.issue([ipam], (), datetime.now(UTC) - LIFETIME)
            await secure.restart()  # all connections end, and the certificate has expired
            with pytest.raises(Unavailable):
                async with connect_kvstore(replace(config, timeout_seconds=1)):
                    pass
            pki.issue([ipam], (), datetime.now(UTC))
            written = [await etcd.put(f"w/{number}", b"") for number in range(1, 4)]
            seen: list[int] = []
            async with asyncio.timeout(60):
                while len(seen) < len(written):
                    seen += [event.revision for event in (await anext(batches)).events]
        assert seen == written
        assert await etcd.keep_alive(lease) == 300


async def test_watch_resumes_after_graceful_etcd_shutdown(secure: Server, pki: PkiDirectory) -> None:
    async with connect_kvstore(replace(as_client_of_etcd(secure, pki, "ipam"), timeout_seconds=20)) as etcd:
        first = await etcd.put("w/0", b"")
        async with asyncio.timeout(60), aclosing(etcd.watch("w/", first)) as batches:
            assert (await anext(batches)).revision == first
            await asyncio.to_thread(secure.stop)
            await asyncio.to_thread(secure.start)
            second = await etcd.put("w/1", b"")
            while (await anext(batches)).revision < second:
                pass


async def test_etcd_client_trusts_new_ca_without_restart(secure: Server, pki: PkiDirectory) -> None:
    former = shutil.copytree(pki.path / "ipam", pki.path.parent / "former")
    async with connect_kvstore(replace(as_client_of_etcd(secure, pki, "ipam"), timeout_seconds=20)) as etcd:
        for step in (pki.prepare_authority, pki.switch_authority, pki.retire_authority):
            step(datetime.now(UTC))
            await etcd.put("w/1", b"")
            await secure.restart()
            await etcd.put("w/1", b"")
    shutil.copy(pki.path / "ipam" / CA_FILE, former)
    with pytest.raises(Unavailable):
        async with connect_kvstore(EtcdConfig(endpoints=(secure.address,), tls=former, timeout_seconds=1)):
            pass


async def test_etcd_rejects_revoked_certificate_but_accepts_its_replacement(secure: Server, pki: PkiDirectory) -> None:
    copy = shutil.copytree(pki.path / "ipam", pki.path.parent / "stolen")
    stolen = EtcdConfig(endpoints=(secure.address,), tls=copy, timeout_seconds=2)
    pki.rotate(datetime.now(UTC))  # the thief has one of before
    patient = [replace(as_client_of_etcd(secure, pki, name), timeout_seconds=30) for name in ("ipam", "policy")]
    async with (
        connect_kvstore(stolen) as thief,
        connect_kvstore(patient[0]) as ipam,
        connect_kvstore(patient[1]) as policy,
    ):
        first = await thief.put("w/0", b"")
        async with aclosing(policy.watch("w/", first)) as batches:
            assert (await anext(batches)).revision == first
            pki.revoke([Principal(Role.IPAM)], datetime.now(UTC))
            with pytest.raises(Unavailable):  # at once
                async with connect_kvstore(stolen):
                    pass
            await secure.restart()  # ends the connections that it has
            written = [await ipam.put("w/1", b""), await policy.put("w/2", b"")]
            with pytest.raises(Unavailable):
                await thief.put("w/3", b"")
            seen: list[int] = []
            async with asyncio.timeout(60):
                while len(seen) < len(written):
                    seen += [event.revision for event in (await anext(batches)).events]
            assert seen == written


async def test_etcd_json_gateway_is_disabled(secure: Server, pki: PkiDirectory) -> None:
    """The JSON gateway once took the server's own name for the caller's (CVE-2018-16886)."""
    ask = Request(f"https://{secure.address}/v3/kv/range", data=b'{"key": "AA=="}')
    with pytest.raises(HTTPError, match="404"):
        await asyncio.to_thread(urlopen, ask, context=Credentials(pki.path / "ipam").context())
