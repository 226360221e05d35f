"""Tests that DNS-based policy allows a connection right after its lookup, and survives process
crashes.
"""

import os
import random
import signal
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from cilia.abi import maps
from cilia.abi.enums import ChangePart
from cilia.cli.localcluster.procfs import marked_pids
from cilia.kernel.datapath.maps import Map
from laboratory.dns.manifests import by_name
from laboratory.wait import PATIENCE_SECONDS, block_until
from tests.cluster.resolvers.site import address, name_of

AGENT = "agent/node1"
LOOKUPS, KILLS = 100_000, 50
pytestmark = pytest.mark.timeout(1200)


@contextmanager
def repeating(step, delay_seconds):
    """Call ``step`` with 1, 2, ... in a thread during the block; yields the completed numbers."""
    stop, done = threading.Event(), []

    def run():
        while not stop.wait(delay_seconds):
            step(len(done) + 1)
            done.append(len(done) + 1)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield done
        finally:
            stop.set()
            running.result()


def visitor(site):
    """Return a function that looks up the name of a new address, and connects at once."""
    look_up = {version: site.open_resolver(version) for version in (4, 6)}

    def visit(number):
        version = 4 if number % 2 else 6
        target = address(number, version)
        assert look_up[version](name_of(target)) == target
        assert site.reaches(target), target

    return visit


def test_first_syn_after_lookup_passes_while_fqdn_patterns_change(site):
    site.serve()
    site.policies.apply(by_name(["*.any.test"]))
    visit = visitor(site)
    with repeating(lambda turn: site.policies.apply(by_name(["*.any.test", f"n{turn}.test"])), 1) as changes:
        for number in range(1, LOOKUPS + 1):
            visit(number)
    assert changes
    assert site.is_blocked(address(LOOKUPS + 1))


def dns_processes(cluster):
    """Return the processes of cilia-dns, and the parent of each."""
    parents = {}
    for pid in marked_pids(cluster.layout.name):
        with suppress(OSError):
            if "services.dns" in Path(f"/proc/{pid}/cmdline").read_text():
                parents[pid] = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    return parents


def kill_dns_process(cluster, *, is_worker):
    def running():
        parents = dns_processes(cluster)
        return next(((parent, pid) for pid, parent in parents.items() if parent in parents), None)

    pid = block_until(running)[is_worker]
    os.kill(pid, signal.SIGKILL)
    block_until(lambda: pid not in dns_processes(cluster))


def test_dns_lookups_keep_working_when_each_process_is_killed(site):
    cluster, look_up, visit = site.cluster, site.open_resolver(), visitor(site)
    site.serve(hosts={"secret.test": [address(1)]})
    site.policies.apply(by_name(["*.any.test"], ask=["*.any.test"]))

    def step(number):
        visit(number)
        assert look_up("secret.test") is None

    with repeating(step, 0.005) as visits:
        for turn in range(KILLS):
            cluster.kill(AGENT)
            cluster.start(AGENT, wait=bool(turn % 2))
            time.sleep(0 if turn % 2 else random.uniform(0, 2))  # every other kill hits the start
        for is_worker in (True, False) * KILLS:
            kill_dns_process(cluster, is_worker=is_worker)
        for name in cluster.state.processes:
            cluster.freeze(name)
        try:
            before = len(visits)
            block_until(lambda: len(visits) > before + 100)
        finally:
            for name in cluster.state.processes:
                cluster.thaw(name)
    assert site.run(["dig", "+tcp", "+short", "+tries=3", name_of(address(130_000))]).strip() == address(130_000)
    assert site.reaches(address(130_000))


def carries(near, far, seconds=PATIENCE_SECONDS):
    far.settimeout(seconds)
    near.send(b"x")
    with suppress(TimeoutError):
        return far.recv(1) == b"x"
    return False


def test_open_connection_keeps_fqdn_ip_allowed_while_agent_is_down(site):
    site.cluster.restart(AGENT, settings={"dns-grace-seconds": "3"})
    site.serve(hosts={"db.test": [address(130_000)]}, ttl=1)
    site.policies.apply(by_name(["db.test", "*.any.test"]))
    site.cluster.kill(AGENT)
    target = site.open_resolver()("db.test")
    near, far = map(site.enter_context, site.connect(target))
    unused = site.open_resolver()(name_of(address(130_001)))
    time.sleep(6)  # a probe would keep the address from expiring
    assert (site.reaches(target), site.is_blocked(unused)) == (True, True)
    visit = visitor(site)
    for number in range(1, 5000):
        visit(number)
    site.cluster.start(AGENT)
    site.policies.apply(by_name(["db.test", "other.test"]))
    assert carries(far, near)
    assert carries(near, far)
    site.policies.apply(by_name(["other.test"]))
    assert not carries(near, far, 0.5)


def test_learned_dns_records_survive_restart_with_new_quotas(site):
    site.serve(ttl=600)
    site.policies.apply(by_name(["*.any.test"]))
    targets = [site.open_resolver()(name_of(address(number))) for number in range(1, 30)]
    site.cluster.restart(AGENT, settings={"dns-pod-addresses": "9000", "dns-pod-names": "100"})
    assert all(map(site.reaches, targets))
    site.cluster.restart(AGENT)


def test_dns_name_with_many_rotating_ips_affects_no_other_name_or_pod(site):
    other = site.cluster.pod("node1", "default", "other", {"app": "client"})
    server, numbers = site.server.listen(53, socket.SOCK_DGRAM), count(1)
    server.settimeout(0.1)
    site.policies.apply(by_name(["*.test"]))

    def answer(_):
        with suppress(TimeoutError):
            query, client = server.recvfrom(512)
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 600, 4) + socket.inet_aton(address(next(numbers)))
            server.sendto(query[:2] + struct.pack("!5H", 0x8180, 1, 1, 0, 0) + query[12:] + record, client)

    def state():
        with Map.open_pinned(site.cluster.layout.pins / "node1", maps.CHANGE) as changes:
            return site.policies.cilia("identity", "list", "-o", "json").stdout, changes.lookup(0)

    with repeating(answer, 0):
        look_up = site.open_resolver()
        own, others = look_up("db.test"), site.open_resolver(pod=other)("store.test")
        before, targets = state(), [look_up("store.test") for _ in range(50_000)]
    after = state()
    assert after[0] == before[0]
    assert after[1] - before[1] < 20 * ChangePart.DONE  # the agent may add the server's address
    assert all(map(site.reaches, [own, *targets[-500:]]))
    assert site.reaches(others, pod=other)
    assert site.is_blocked(targets[-1], pod=other)
