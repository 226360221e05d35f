"""A node with ``cilia-proxy``, a client and a server. Routes take the place of the data plane."""

import itertools
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import IPv6Address
from pathlib import Path

import msgspec

from cilia.abi import maps
from cilia.abi.enums import ProxyRule
from cilia.abi.structs import HandshakeKey
from cilia.contracts.layer7 import HttpRule, Layer7, Layer7Rule, Unmatched
from cilia.envoy.processes import MAX_ENVOYS, kill_envoys, read_record
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from cilia.kernel.proxy_link import FAMILIES
from cilia.model.http.files import (
    CONTROL_SOCKET,
    PROXY_DEVICE,
    STATE_FILE,
    Listener,
    ProxySettings,
    ProxyState,
    ProxyStatus,
)
from cilia.runtime.files.disk import replace_file
from cilia.runtime.net.netns import inside, new_netns
from laboratory.programs.envoy import envoy_path
from laboratory.wait import block_until
from services.proxy.steering import PRIVATE_MAPS

FIRST, SECOND = ProxyRule.LISTENER + 2, ProxyRule.LISTENER + 4
CLIENT, SERVER = {4: "10.0.1.2", 6: "fd00:1::2"}, {4: "10.0.2.2", 6: "fd00:2::2"}
MAC = "02:00:00:00:00:01"
GATEWAYS = ("169.254.0.9", "fe80::9")


def listener(path, number=FIRST, *, egress=True, unmatched=Unmatched.DENY):
    policy = Layer7((Layer7Rule(http=(HttpRule(path=path),)),), unmatched)
    return Listener(id=number, egress=egress, subject=300, policy=policy)


def get(connection, path):
    connection.request("GET", path)
    with connection.getresponse() as response:
        response.read()
        return response.status


def ip(netns, *lines):
    with inside(netns):
        return "".join(subprocess.check_output(["ip", *line.split()], text=True) for line in lines)


def route(netns, device, mac, targets=("default", "default"), table="main"):
    for gateway, target in zip(GATEWAYS, targets, strict=True):
        ip(netns, f"neigh replace {gateway} lladdr {mac} dev {device}")
        ip(netns, f"route replace {target} via {gateway} dev {device} onlink table {table}")


class Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6
    last_client = None

    def server_bind(self):
        self.socket.bind(self.server_address)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.last_client = self.client_address[:2]
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


class Node:
    def __init__(self, stack: ExitStack, directory: Path, pins: Path):
        self.directory, self.pins, self.generation, self.supervisor = directory, pins, 0, None
        self._stack, self._ports = stack, itertools.count(32768)
        self.secrets = {}
        directory.mkdir()
        self.settings = ProxySettings(
            envoy=str(envoy_path()),
            workers=1,
            versions=(4, 6),
            pin_directory=str(pins),
            ingress_block=7,
            mtu_bytes=1500,
        )
        self.pin_maps()
        self.netns = self._new_netns()
        with inside(self.netns):
            for name, value in ("4/ip_forward", 1), ("6/conf/all/forwarding", 1):
                Path(f"/proc/sys/net/ipv{name}").write_text(str(value))
            for scope in "all", "default":
                Path(f"/proc/sys/net/ipv4/conf/{scope}/rp_filter").write_text("0")
        self._client = self._add_pod("client", CLIENT)
        self.server_netns = self._add_pod("server", SERVER)
        with inside(self.server_netns):
            self.server = stack.enter_context(Server(("::", 80), Handler))
        threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(self.server.shutdown)
        stack.callback(kill_envoys, directory)

    def pin_maps(self):
        load(OBJECTS_DIR / "proxy.o", LoadOptions(pin_directory=self.pins, private_maps=PRIVATE_MAPS)).close()

    def start(self, *prefix, program=("-m", "services.proxy")):
        self.run(*prefix, sys.executable, *program, "--directory", self.directory)

    def run(self, *command):
        with inside(self.netns):
            process = self.supervisor = self._stack.enter_context(subprocess.Popen(command, process_group=0))
        self._stack.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
        return process

    def serve(self, *listeners):
        self.write(*listeners)
        self.start()
        return self.wait_until_served()

    def wait_until_served(self):
        block_until(lambda: self.status().generation == self.generation)
        route(self.netns, PROXY_DEVICE, self.entry().mac.hex(":"), table="9")
        return self.status()

    def write(self, *listeners, retiring=(), **settings):
        self.generation += 1
        self.settings = msgspec.structs.replace(self.settings, **settings)
        state = ProxyState(
            generation=self.generation,
            settings=self.settings,
            listeners=listeners,
            secrets=self.secrets,
            retiring=retiring,
        )
        replace_file(self.directory / STATE_FILE, msgspec.json.encode(state))

    def apply(self, *listeners, **settings):
        self.write(*listeners, **settings)
        return block_until(lambda: (status := self.status()).generation == self.generation and status)

    def status(self):
        with socket.socket(socket.AF_UNIX) as client, client.makefile("rb") as answer:
            if client.connect_ex(str(self.directory / CONTROL_SOCKET)):
                assert self.supervisor.poll() is None
                return ProxyStatus()
            return msgspec.json.decode(answer.read(), type=ProxyStatus)

    def wait_for_problem(self, text):
        return block_until(lambda: text in " ".join((status := self.status()).problems) and status)

    def entry(self):
        with Map.open_pinned(self.pins, maps.HTTP_PROXY) as table:
            return table.lookup(0)

    def envoys(self):
        records = filter(None, (read_record(self.directory, slot) for slot in range(MAX_ENVOYS)))
        return [each.pid for each in sorted(records, key=lambda each: each.turn) if each.turn]

    def connect(self, number=FIRST, version=4, port=80, seconds=30):
        """Return a connection that is never reopened."""
        source = next(self._ports)
        ends = (IPv6Address(("::ffff:" if version == 4 else "") + each[version]).packed for each in (CLIENT, SERVER))
        if number:
            with Map.open_pinned(self.pins, maps.HANDSHAKES) as handshakes:
                handshakes.update(HandshakeKey(*ends, source, port), number)
        connection = self._stack.enter_context(closing(HTTPConnection("server")))
        connection.auto_open = False
        with inside(self._client):
            connection.sock = socket.socket(FAMILIES[version])
        connection.sock.settimeout(seconds)
        connection.sock.bind((CLIENT[version], source))
        connection.sock.connect((SERVER[version], port))
        return connection

    def get(self, path, *where):
        with closing(self.connect(*where)) as connection:
            return get(connection, path)

    def _new_netns(self):
        descriptor = new_netns()
        self._stack.callback(os.close, descriptor)
        return f"/proc/{os.getpid()}/fd/{descriptor}"

    def _add_pod(self, name, addresses):
        netns = self._new_netns()
        ip(self.netns, f"link add {name} address {MAC} up type veth peer eth0 address {MAC} netns {netns}")
        ip(netns, "link set lo up", "link set eth0 up")
        ip(netns, f"addr add {addresses[4]} dev eth0", f"addr add {addresses[6]} dev eth0 nodad")
        ip(self.netns, "link set lo up", *(f"-{version} rule add iif {name} table 9" for version in addresses))
        route(netns, "eth0", MAC)
        route(self.netns, name, MAC, addresses.values())
        return netns
