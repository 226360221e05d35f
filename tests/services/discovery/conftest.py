"""Real NATS and etcd servers with the certificates of an epoch, and the file that lists them."""

from contextlib import ExitStack
from datetime import UTC, datetime

import msgspec
import pytest

from cilia.bus import BusConfig
from cilia.contracts.principals import Principal, Role
from cilia.contracts.servers import Servers
from cilia.runtime.files.disk import replace_file
from cilia.runtime.pki.authority import issue, make_authority
from cilia.store.kvstore import EtcdConfig
from laboratory.programs.servers import start_etcd, start_nats


class Site:
    def __init__(self, root, stack):
        self._root, self.stack = root, stack
        self._authority = make_authority("test", datetime.now(UTC))
        self.file, self.tls = root / "servers" / "servers.json", self._credentials(Role.IPAM)
        self.file.parent.mkdir()
        self.bus_config = BusConfig(servers_file=self.file, tls=self.tls)
        self.etcd_config = EtcdConfig(servers_file=self.file, tls=self.tls)

    def _credentials(self, role, epoch="none"):
        directory = self._root / str(len([*self._root.iterdir()]))
        directory.mkdir()
        hosts = ("127.0.0.1", Servers(epoch=epoch).server_name)
        issued = issue(self._authority, Principal(role), hosts, datetime.now(UTC))
        (directory / "ca.crt").write_bytes(self._authority.certificate)
        (directory / "tls.crt").write_bytes(issued.certificate)
        (directory / "tls.key").write_bytes(issued.key)
        return directory

    def nats(self, epoch, *options):
        home = self._credentials(Role.NATS, epoch)
        files = f'cert_file: "{home}/tls.crt", key_file: "{home}/tls.key", ca_file: "{home}/ca.crt"'
        (home / "conf").write_text(f"tls {{{files}, verify: true, handshake_first: true}}")
        return self.stack.enter_context(start_nats(home, ("-c", str(home / "conf"), *options)))

    def etcd(self, epoch, *options):
        home = self._credentials(Role.ETCD, epoch)
        files = (f"--cert-file={home}/tls.crt", f"--key-file={home}/tls.key", f"--trusted-ca-file={home}/ca.crt")
        return self.stack.enter_context(start_etcd(home, (*files, *options), "https"))

    def publish(self, epoch, nats=(), etcd=(), replicas=1):
        urls, members = tuple(each.url for each in nats), tuple(each.address for each in etcd)
        replace_file(self.file, msgspec.json.encode(Servers(epoch=epoch, nats=urls, etcd=members, replicas=replicas)))


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)
