"""The kube-proxy baseline: generates ClusterIP rules like those of its nftables and iptables modes.

The rules omit three things, which makes the baseline faster than the real kube-proxy: its filter
chains, its chains for other Service types, and the verdict map of a Service with one backend
(nftables needs a minute to load 10,000 maps).
"""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from bench.plain import SERVER, address, plain_routing
from bench.services.population import PORT, Numbered
from bench.traffic import TrafficPath
from cilia.cli.localcluster.layout import Layout, netns_path

PODS: Final = "10.9.0.0/24"
MARK: Final = "0x4000"
"""Mark of packets that are to be masqueraded."""
_NFT_BASE: Final = f"""table ip kube-proxy {{
map service-ips {{ type ipv4_addr . inet_proto . inet_service : verdict; }}
chain mark-for-masquerade {{ mark set mark or {MARK}; }}
chain services {{ ip daddr . meta l4proto . th dport vmap @service-ips; }}
chain prerouting {{ type nat hook prerouting priority dstnat; jump services; }}
chain postrouting {{ type nat hook postrouting priority srcnat; mark and {MARK} == 0 return; masquerade; }}"""


def nftables_rules(services: Sequence[Numbered]) -> Iterator[str]:
    """Yield a verdict map of all frontends, one of each service's backends, and their chains."""
    yield _NFT_BASE
    for each in services:
        for index, backend in enumerate(each.backends):
            hairpin = f"ip saddr {backend} jump mark-for-masquerade"
            yield f"chain {each.name}-{index} {{ {hairpin}; meta l4proto tcp dnat to {backend}:{PORT}; }}"
        stranger = f"ip daddr {each.address} tcp dport {PORT} ip saddr != {PODS} jump mark-for-masquerade"
        choices = ", ".join(f"{index} : goto {each.name}-{index}" for index in range(len(each.backends)))
        draw = f"numgen random mod {len(each.backends)} vmap {{ {choices} }}"
        yield f"chain {each.name} {{ {stranger}; {draw if len(each.backends) > 1 else f'goto {each.name}-0'}; }}"
    frontends = ", ".join(f"{each.address} . tcp . {PORT} : goto {each.name}" for each in services)
    yield f"}}\nadd element ip kube-proxy service-ips {{ {frontends} }}"


def iptables_rules(services: Sequence[Numbered]) -> Iterator[str]:
    """Yield a rule for each frontend, and chains that draw a backend by ``statistic``."""
    chains = [f"{each.name}-{index}" for each in services for index in range(len(each.backends))]
    chains += [each.name for each in services]
    yield "*nat"
    yield from (f":{chain} - [0:0]" for chain in sorted(("KUBE-MARK-MASQ", "KUBE-SERVICES", *chains)))
    yield "-A PREROUTING -j KUBE-SERVICES"
    yield f"-A POSTROUTING -m mark --mark {MARK}/{MARK} -j MASQUERADE"
    yield f"-A KUBE-MARK-MASQ -j MARK --or-mark {MARK}"
    for each in services:
        frontend = f"-d {each.address} -p tcp --dport {PORT}"
        yield f"-A KUBE-SERVICES {frontend} -j {each.name}"
        yield f"-A {each.name} ! -s {PODS} {frontend} -j KUBE-MARK-MASQ"
        for index, backend in enumerate(each.backends):
            left = len(each.backends) - index
            draw = f"-m statistic --mode random --probability {1 / left:.10f} " if left > 1 else ""
            yield f"-A {each.name} {draw}-j {each.name}-{index}"
            yield f"-A {each.name}-{index} -s {backend} -j KUBE-MARK-MASQ"
            yield f"-A {each.name}-{index} -p tcp -j DNAT --to-destination {backend}:{PORT}"
    yield "COMMIT"


RIVALS: Final = {"nft": (nftables_rules, ("nft", "-f", "-")), "iptables": (iptables_rules, ("iptables-restore",))}


@contextmanager
def kube_proxy(layout: Layout, rival: str, services: Sequence[Numbered]) -> Iterator[tuple[TrafficPath, float]]:
    """Run a node with the rules and two pods. The middle Service's backends are all the server.

    Yields:
        The path through that Service, and the seconds that loading the rules took.
    """
    middle = services[len(services) // 2]
    used = middle._replace(backends=(address(SERVER),) * max(len(middle.backends), 2))
    rules, command = RIVALS[rival]
    text = "\n".join(rules([used if each is middle else each for each in services])) + "\n"
    with plain_routing(layout, rival) as (node, way):
        began = time.perf_counter()
        subprocess.run(["nsenter", f"--net={netns_path(node.namespace)}", *command], input=text, text=True, check=True)
        yield replace(way, address=used.address, port=PORT), time.perf_counter() - began
