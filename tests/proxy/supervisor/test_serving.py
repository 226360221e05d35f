"""Steering, rule changes, the link and the access log's pipe, with a real Envoy."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from cilia.abi import maps
from cilia.abi.enums import ProxyLink
from cilia.contracts.layer7 import Unmatched
from cilia.envoy.processes import LOOKUP_PIN
from cilia.model.http.files import ACCESS_LOG, PROXY_DEVICE
from cilia.runtime.net.netns import inside
from laboratory.programs.envoy import ENVOY_VERSION
from laboratory.wait import block_until
from services.proxy.configuration import FIRST_PORT
from tests.proxy.supervisor.node import CLIENT, FIRST, SECOND, get, ip, listener

WITHOUT_RULE_CHECKS = """
from services.proxy import __main__
from services.proxy.resources import routes
routes.rule_problem = lambda rule: ""
__main__.main()
"""
ETH_P_ALL = 3


def test_only_connections_redirected_by_datapath_reach_envoy_listener(node):
    status = node.serve(listener("/a"), listener("/b", SECOND))
    assert (status.problems, status.envoy_version) == ((), ENVOY_VERSION)
    for version in 4, 6:
        answers = [node.get(path, number, version) for number in (FIRST, SECOND) for path in ("/a", "/b")]
        assert answers == [200, 403, 403, 200]
        address, port = node.server.last_client
        assert address.removeprefix("::ffff:") == CLIENT[version]
        assert 1024 <= port < FIRST_PORT
        for unknown in None, SECOND + 2:
            with pytest.raises(ConnectionRefusedError):
                node.connect(unknown, version, FIRST_PORT)
    assert node.get("/b", FIRST + 1) == 403
    node.apply(listener("/a"), listener("/a", FIRST + 1, unmatched=Unmatched.AUDIT))
    assert (node.get("/b", FIRST + 1), node.get("/b")) == (200, 403)
    with pytest.raises(ConnectionRefusedError):
        node.connect(SECOND)


def test_l7_rule_change_applies_with_one_acknowledged_xds_update(node):
    other = listener("/b", SECOND)
    before, connection = node.serve(listener("/0"), other).updates, node.connect()
    for step in range(1, 101):
        assert node.apply(listener(f"/{step}"), other).updates == before + step
        assert (get(connection, f"/{step - 1}"), get(connection, f"/{step}")) == (403, 200)
    assert node.apply(other, listener("/100")).updates == before + 100
    for step in range(30):
        number = (FIRST, SECOND)[step % 2]
        node.apply(listener(f"/{step}", number))
        assert node.get(f"/{step}", number) == 200


def test_rejected_envoy_routes_disable_only_their_listener_across_restart(node):
    node.write(listener("/a"), listener("/a", SECOND))
    node.start(program=("-c", WITHOUT_RULE_CHECKS))
    node.wait_until_served()
    connection = node.connect()
    assert get(connection, "/a") == 200
    (problem,) = node.apply(listener("(?=a)"), listener("/b", SECOND)).problems
    assert f"rejected egress rules of identity 300 (listener {FIRST})" in problem
    assert (get(connection, "/a"), node.get("/b", SECOND)) == (403, 200)
    node.supervisor.kill()
    node.supervisor.wait()
    node.start(program=("-c", WITHOUT_RULE_CHECKS))
    assert node.wait_until_served().problems == (problem,)
    with pytest.raises(ConnectionRefusedError):
        node.connect()
    assert node.apply(listener("/c")).problems == ()
    assert node.get("/c") == 200


def test_only_ingress_proxy_frames_to_pod_use_dedicated_mac_address(node):
    node.serve(listener("/a", egress=False))
    for version, ethertype in (4, b"\x08\x00"), (6, b"\x86\xdd"):
        assert node.get("/b", FIRST, version) == 403  # the node accepts only the first MAC address
        with inside(node.netns), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as capture:
            capture.bind((PROXY_DEVICE, ETH_P_ALL))
            capture.settimeout(30)
            node.connect(FIRST, version).request("GET", "/a")
            while (frame := capture.recv(2000))[0] != ProxyLink.TO_POD_MAC or frame[12:14] != ethertype:
                pass
        assert frame[{4: 36, 6: 56}[version] :].startswith((80).to_bytes(2))


def test_l7_proxy_network_device_is_reconciled_after_mtu_change_or_drift(node):
    node.serve(listener("/a"))
    entry, connection, inner = node.entry(), node.connect(), f"/proc/{node.envoys()[0]}/ns/net"
    rules = ip(inner, "rule", "-6 rule")
    node.apply(listener("/a"), mtu_bytes=1400)
    assert node.entry() == entry
    assert "mtu 1400" in ip(inner, "link show eth0")
    assert f"link-netnsid {entry.netns_id}" in ip(node.netns, f"link show {PROXY_DEVICE}")
    for name in maps.HANDSHAKES.name, LOOKUP_PIN:
        (node.pins / name).unlink()
    node.pin_maps()
    ip(node.netns, f"link del {PROXY_DEVICE}")
    block_until(lambda: node.entry() != entry)
    node.wait_until_served()
    assert (get(connection, "/a"), node.get("/a", FIRST, 6)) == (200, 200)
    assert ip(inner, "rule", "-6 rule") == rules


def test_envoy_runs_with_one_capability_and_no_admin_port(node):
    node.write(listener("/a"))
    read_only = ("unshare", "--mount", "sh", "-c", 'mount --bind -o ro /proc/sys /proc/sys && exec "$@"', "-")
    capabilities = "-all,+bpf,+kill,+net_admin,+net_raw,+setgid,+setuid,+sys_admin,+sys_ptrace"
    node.start(*read_only, "setpriv", "--no-new-privs", f"--bounding-set={capabilities}")
    assert node.wait_until_served().problems == ()
    assert node.get("/a") == 200
    assert node.server.last_client[1] < FIRST_PORT
    (pid,) = node.envoys()
    status = Path(f"/proc/{pid}/status").read_text().splitlines()
    assert {"Uid:" + "\t65530" * 4, "CapPrm:\t0000000000002000", "NoNewPrivs:\t1"} <= set(status)
    with inside(f"/proc/{pid}/ns/net"):
        listening = subprocess.check_output(["ss", "-Hltn"], text=True).splitlines()
    assert {line.split()[3].rpartition(":")[2] for line in listening} == {str(FIRST_PORT)}
    command = [sys.executable, "-m", "services.proxy", "--directory", node.directory]
    second = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (second.returncode, "another cilia-proxy" in second.stderr) == (1, True)


def test_unread_envoy_access_log_lines_are_counted_when_discarded(node):
    node.serve(listener("/a"))
    connection, lines = node.connect(), []
    for _ in range(5000):
        assert get(connection, "/" + "b" * 500) == 403
    block_until(lambda: node.status().discarded_flows)
    with open(os.open(node.directory / ACCESS_LOG, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as pipe:

        def count():
            lines.append((pipe.read() or b"").count(b"\n"))
            return sum(lines) + node.status().discarded_flows

        assert get(connection, "/a") == 200
        block_until(lambda: count() == 5001)


def test_envoy_listener_is_reported_idle_only_if_draining_without_connections(node):
    node.serve(*(listeners := (listener("/a"), listener("/a", SECOND))))
    assert get(node.connect(), "/a") == 200
    node.write(*listeners, retiring=(FIRST, SECOND))
    assert node.status().idle == {SECOND}
