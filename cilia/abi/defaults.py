"""Default values of the data plane settings (bpf/lib/base/config.h).

Generated from BTF by tools/abi.py (make abi); don't edit.
"""

from typing import Final

HAS_TABLE_HASH_V3: Final = True
NODE_IPV4: Final = 0
NODE_IPV6: Final = bytes.fromhex("00000000000000000000000000000000")
NODE_NETNS: Final = 0
GATEWAY_MAC: Final = bytes.fromhex("0263696c6961")
OVERLAY_IFINDEX: Final = 0
TUNNEL_PORT: Final = 8472
OVERLAY_MTU: Final = 0
WIREGUARD_PORT: Final = 0
ENCRYPTS: Final = False
IS_STRICT: Final = False
EXEMPT_PORTS: Final = (0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
IS_NATIVE: Final = False
CROSSES_ROUTERS: Final = False
LINK_MASK: Final = 0
RELAYS_BY_TUNNEL: Final = False
ERROR_COPY_RATE: Final = 0
ROUTES_IN_BPF: Final = True
ROUTES_WORLD_IN_BPF: Final = True
YIELDS_TO_HOST: Final = False
READS_IPSEC: Final = False
FINDS_ROUTE_SOURCE: Final = False
HAS_L3_DEVICES: Final = False
MASQUERADES: Final = False
NAT_QUOTA: Final = 8192
HAS_HOST_FIREWALL: Final = False
FILTERS_FRONTENDS: Final = False
HAS_EGRESS_GATEWAY: Final = False
HAS_CILIUM_NODES: Final = False
DENY_RESPONSE_RATE: Final = 0
EXTERNAL_FLOWS: Final = 65536
TRACKS_FRAGMENTS: Final = True
READS_OFFLOAD: Final = False
EVENT_RATE: Final = 0
EVENT_BURST: Final = 0
NODE_EVENT_RATE: Final = 0
NODE_EVENT_BURST: Final = 0
TICKS_PER_SECOND: Final = 250
TRACE_TICKS: Final = 0
OBSERVES_DNS: Final = False
DNS_DENIAL_RCODE: Final = 3
DNS_NAME_SETS: Final = 64
DNS_ADDRESS_SETS: Final = 128
DNS_GRACE_SECONDS: Final = 60
MARKS_DIRECT_FLOWS: Final = False
HAS_FAST_PATH: Final = True
