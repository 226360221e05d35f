"""Compares how fast Cilia and CoreDNS resolve Service names: ``python -m bench.dns_names``.

Both servers have the same 10,000 Services and one core, and dnsperf has another. CoreDNS reads a
zone file, and runs with and without its cache; the better rate counts.
"""

import asyncio
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

from bench.report import Figure, report, summarize
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.model.dns.message import RecordType, name_text
from cilia.model.dns.zone import ResolverSettings
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import inside
from laboratory.dns.servers import find_coredns
from laboratory.wait import block_until
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.names.records import service_records
from services.agent.features.names.writer import ZoneWriter

SERVICES, NAMESPACES, LOOKUPS = 10_000, 100, 50_000
DOMAIN, ADDRESS = "cluster.local", "127.0.0.1"
OURS, UNCACHED, CACHED = 5301, 5302, 5303


def measure_names(*, seconds: int = 3, rounds: int = 3) -> Iterator[Figure]:
    """Yield both servers' rates, and ``dns.names.coredns.ratio``."""
    coredns, cores = find_coredns(), sorted(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory() as scratch, _own_network(), ExitStack() as servers:
        directory = Path(scratch)
        _write_zones(directory)
        (queries := directory / "queries").write_text("".join(_queries(Random(1))))
        ours = (sys.executable, "-m", "services.dns", "--directory", scratch, "--log-level", "warning")
        for command in (ours, (coredns, "-quiet", "-conf", f"{scratch}/Corefile")):
            server = servers.enter_context(
                subprocess.Popen(("taskset", "-c", str(cores[-1]), *command), stdout=subprocess.DEVNULL)
            )
            servers.callback(server.terminate)
        ports = (OURS, UNCACHED, CACHED)
        block_until(lambda: all(map(_answers, ports)))
        rates = [[_rate(port, queries, core=cores[0], seconds=seconds) for port in ports] for _ in range(rounds)]
    yield summarize("dns.names.per_s", "per_s", [own for own, *_ in rates])
    yield summarize("dns.names.coredns.per_s", "per_s", [max(others) for _, *others in rates])
    yield summarize("dns.names.coredns.ratio", "ratio", [own / max(others) for own, *others in rates])


@contextmanager
def _own_network() -> Iterator[None]:
    create_namespace(name := f"cilia-bench-names-{os.getpid()}")
    try:
        with inside(netns_path(name)):
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
    finally:
        delete_namespace(name)


def _write_zones(directory: Path) -> None:
    """Write the same records for both servers. Every tenth Service is headless, with three pods."""
    writer, lines = ZoneWriter(directory), [f"{DOMAIN}. 5 IN SOA ns.dns hostmaster 1 7200 1800 86400 5\n"]
    for number in range(SERVICES):
        key, tail = f"ns{number % NAMESPACES}/s{number}", f"{number >> 8}.{number & 255}"
        cluster_ips = () if number % 10 == 9 else (f"10.96.{tail}",)
        service = Service(number, 0, ServiceType.CLUSTER_IP, (ServicePort("http", 6, 80),), cluster_ips)
        backends = {BackendKey(key, f"10.{pod}.{tail}", (80,)): Backend(0, pod=f"p{pod}") for pod in range(3)}
        records = set(service_records(key, ServiceView(service, backends), domain=DOMAIN, cluster="local"))
        writer.put(key, records)
        for name, kind, data in records:
            if kind == RecordType.A:
                lines.append(f"{name_text(name)}. 5 IN A {'.'.join(map(str, data))}\n")
            elif kind == RecordType.SRV:
                lines.append(f"{name_text(name)}. 5 IN SRV 0 100 80 {name_text(data[6:])}.\n")
    writer.configure(ResolverSettings(addresses=(ADDRESS,), port=OURS, domain=DOMAIN, clients=()))
    asyncio.run(writer.flush())
    (directory / "zone.db").write_text("".join(lines))
    plugins = f"bind {ADDRESS}\nfile {directory}/zone.db\n"
    (directory / "Corefile").write_text(
        f"{DOMAIN}:{UNCACHED} {{\n{plugins}}}\n{DOMAIN}:{CACHED} {{\n{plugins}cache 30\n}}\n"
    )


def _queries(random: Random) -> Iterator[str]:
    """Yield the queries that lookups cause under the search list. Popularity follows Zipf's law.

    55 % of the lookups are for the client's namespace, 25 % for another one, and 5 % for SRV
    records. 15 % are for external names, of which only the misses in the search list are sent.
    """
    for number in random.choices(range(SERVICES), [1 / (rank + 1) for rank in range(SERVICES)], k=LOOKUPS):
        service, own, share = f"s{number}.ns{number % NAMESPACES}", f"ns{random.randrange(10)}", random.random()
        search = [each + DOMAIN for each in (f"{own}.svc.", f"{own}.pod.", "svc.", "pod.", "")]
        if share < 0.05:
            yield f"_http._tcp.{service}.svc.{DOMAIN} SRV\n"
            continue
        name = f"host{number}.example.com" if share < 0.2 else service
        for suffix in search if share < 0.2 else search[:3] if share < 0.45 else search[2:3]:
            yield f"{name}.{suffix} A\n{name}.{suffix} AAAA\n"


def _answers(port: int) -> bool:
    command = ["dig", "+short", "+tries=1", "+time=1", f"@{ADDRESS}", "-p", str(port), f"s1.ns1.svc.{DOMAIN}"]
    return subprocess.run(command, check=False, capture_output=True, text=True).stdout == "10.96.0.1\n"


def _rate(port: int, queries: Path, *, core: int, seconds: int) -> float:
    command = ["taskset", "-c", core, "dnsperf", "-s", ADDRESS, "-p", port, "-d", queries, "-l", seconds]
    output = subprocess.check_output([*map(str, command)], text=True)
    rate = re.search(r"Queries per second: +([\d.]+)", output)
    if not rate or set(re.findall(r"([A-Z]+) \d+ \(", output)) != {"NOERROR", "NXDOMAIN"}:
        raise Failure(f"dnsperf got unexpected answers from port {port}:\n{output[-800:]}")
    return float(rate[1])


if __name__ == "__main__":
    report(measure_names())
