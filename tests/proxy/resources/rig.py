"""Envoy as a transparent proxy between a client and a server, each in a network namespace.

There is no data plane: the server's port selects the listener, and is also its ID.
"""

import json
import os
import socket
import subprocess
from contextlib import ExitStack

import pytest

from cilia.contracts.layer7 import HttpRule, Layer7, Layer7Rule, Unmatched
from cilia.envoy.access_log import parse_line
from cilia.model.http.files import ACCESS_LOG, Listener, ProxySettings
from cilia.runtime.net.netns import inside, new_netns
from laboratory.kubernetes.binaries import CACHE
from laboratory.wait import block_until
from services.proxy.command import bootstrap
from services.proxy.library import LIBRARY, TESTED_SERIES
from services.proxy.resources.clusters import shared_resources
from services.proxy.resources.listeners import resources_for
from tests.proxy.resources.xds import TYPES, Xds

CLIENT = {4: "10.0.1.2", 6: "fd00:1::2"}
SERVER = {4: "10.0.2.2", 6: "fd00:2::2"}
SETTINGS = ProxySettings(envoy="envoy", workers=2, versions=(4, 6), pin_directory="", ingress_block=1, mtu_bytes=1500)


@pytest.fixture(scope="module", name="program", params=["{}.{}".format(*each) for each in TESTED_SERIES])
def each_tested_envoy(request):
    """A module that imports this fixture runs with each version of Envoy that gets the library."""
    found = sorted(CACHE.glob(f"envoy-{request.param}.*/envoy/_bin/envoy"))
    assert found, f"Envoy {request.param} is missing; run tools/bootstrap http"
    return found[-1]


def allow(*, cookie=1, **conditions):
    return Layer7Rule(cookie=cookie, http=(HttpRule(**conditions),))


class Rig(ExitStack):
    def __init__(self, directory, program):
        super().__init__()
        self.directory, self._program = directory, program
        self.listeners = {}

    def start(self):
        self.client, self.proxy, self.server = self._namespace(), self._namespace(), self._namespace()
        self.run(self.proxy, "sysctl", "net.ipv6.conf.default.accept_dad=0")  # NDP needs a link-local address
        self._link(1, self.client)
        self._link(2, self.server)
        self.run(self.proxy, "sysctl", "net.ipv4.ip_local_port_range=40000 59999", "net.ipv4.tcp_tw_reuse=1")
        self.xds = Xds(self.directory / "xds")
        self.callback(self.xds.stop)
        config = bootstrap(node_id="test", xds_socket=self.directory / "xds")
        config["admin"] = {"address": {"pipe": {"path": str(self.directory / "admin")}}}
        (self.directory / "envoy.json").write_text(json.dumps(config))
        self.add(1, allow())
        self._start_envoy()

    def restart(self):
        _stop(self.envoy)
        self._start_envoy()

    def add(self, port, *rules, unmatched=Unmatched.DENY, secrets=None, egress=False):
        """Set a listener's rules for the next update, and return its problems."""
        listener = Listener(id=port, egress=egress, subject=256, policy=Layer7(rules, unmatched))
        self.listeners[port], problems = resources_for(
            listener, port=port, settings=SETTINGS, secrets=secrets or {}, directory=self.directory
        )
        return problems

    def apply(self, port, *rules, **options):
        problems = self.add(port, *rules, **options)
        self._serve()
        self._wait()
        return problems

    def spawn(self, namespace, *command):
        with inside(namespace):
            process = subprocess.Popen(list(map(str, command)))
        self.callback(_stop, process)
        return process

    def run(self, namespace, *command, check=True, text=""):
        with inside(namespace):
            done = subprocess.run(
                list(map(str, command)), input=text, capture_output=True, text=True, timeout=120, check=False
            )
        assert not (check and done.returncode), done.stderr
        return done.stdout + done.stderr

    def connect(self, port, version=4):
        with inside(self.client):
            connection = socket.create_connection((SERVER[version], port), timeout=20)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def listen(self, port):
        with inside(self.server):
            return socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)

    def logged(self, port):
        lines = (self.directory / ACCESS_LOG).read_bytes().split(b"\n")[:-1]
        entries = (parse_line(line) for line in lines if b":%d " % port in line)
        return [each for each in entries if each.head.connection.server_port == port]

    def statistic(self, name):
        with socket.socket(socket.AF_UNIX) as admin, admin.makefile() as answer:
            admin.connect(str(self.directory / "admin"))
            admin.sendall(f"GET /stats?filter=^{name}$ HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".encode())
            return int(answer.read().partition(f"{name}: ")[2].split()[0])

    def _start_envoy(self):
        options = "--concurrency 2 --disable-hot-restart --drain-time-s 1 --file-flush-interval-msec 50 -l warn"
        files = ("-c", self.directory / "envoy.json", "--log-path", self.directory / "envoy.log")
        self._serve()
        self.envoy = self.spawn(self.proxy, "env", f"LD_PRELOAD={LIBRARY}", self._program, *files, *options.split())
        block_until(lambda: self.run(self.proxy, "ss", "-Hltn") or self.xds.rejections or self.envoy.poll())
        self._wait()

    def _serve(self):
        parts = [shared_resources(), *self.listeners.values()]
        self.xds.serve(
            {kind: {name: each for part in parts for name, each in part.get(kind, {}).items()} for kind in TYPES}
        )

    def _wait(self):
        def is_ready():
            assert not self.xds.rejections
            assert self.envoy.poll() is None, (self.directory / "envoy.log").read_text()
            return self.xds.is_settled() and not self.statistic("listener_manager.total_listeners_warming")

        block_until(is_ready, seconds=20)

    def _namespace(self):
        descriptor = new_netns()
        self.callback(os.close, descriptor)
        return f"/proc/{os.getpid()}/fd/{descriptor}"

    def _link(self, number, peer):
        device = f"eth{number}"
        self.run(self.proxy, "ip", "link", "add", device, "type", "veth", "peer", device, "netns", peer)
        for family, network, suffix in (("-4", f"10.0.{number}.", "/24"), ("-6", f"fd00:{number}::", "/64 nodad")):
            common = f"link set lo up\nlink set {device} up\naddress add dev {device} {network}"
            local = f"rule add iif {device} ipproto tcp table 9\nroute replace local default dev lo table 9"
            self.run(self.proxy, "ip", family, "-batch", "-", text=f"{common}1{suffix}\n{local}\n")
            self.run(peer, "ip", family, "-batch", "-", text=f"{common}2{suffix}\nroute add default via {network}1\n")


def _stop(process):
    process.kill()
    process.wait()
