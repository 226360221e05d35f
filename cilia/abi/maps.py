"""Layouts of the BPF maps. The headers in bpf/maps name their writers and readers.

Generated from BTF by tools/abi.py (make abi); don't edit.
"""

from typing import Final

from cilia.abi import codec, structs
from cilia.abi.codec import MapLayout, RingLayout
from cilia.abi.kinds import MapKind

ADDRESSES: Final = MapLayout("cilia_addresses", MapKind.ARRAY, codec.U32, codec.U32, 65536, 0x400)
AFFINITY: Final = MapLayout("cilia_affinity", MapKind.LRU_HASH, structs.AFFINITY_KEY, structs.AFFINITY, 65536)
BACKENDS: Final = MapLayout("cilia_backends", MapKind.HASH, structs.BACKEND, codec.U32, 262144, 0x1)
CHANGE: Final = MapLayout("cilia_change", MapKind.ARRAY, codec.U32, codec.U32, 1, 0x400)
CONNECTED: Final = MapLayout("cilia_connected", MapKind.HASH, structs.BACKEND, codec.U64, 262144, 0x1)
CT4: Final = MapLayout("cilia_ct4", MapKind.TABLE, structs.CT4_KEY, structs.CT_ENTRY, 131072, 0x400)
CT4_INDEX: Final = MapLayout("cilia_ct4_index", MapKind.ARRAY, codec.U32, structs.TABLE_LINE, 1, 0x400)
CT6: Final = MapLayout("cilia_ct6", MapKind.TABLE, structs.CT6_KEY, structs.CT_ENTRY, 131072, 0x400)
CT6_INDEX: Final = MapLayout("cilia_ct6_index", MapKind.ARRAY, codec.U32, structs.TABLE_LINE, 1, 0x400)
DEVICES: Final = MapLayout("cilia_devices", MapKind.HASH, codec.U32, structs.DEVICE, 4096, 0x1)
DNS_ADDRESSES: Final = MapLayout("cilia_dns_addresses", MapKind.HASH, structs.DNS_SET_KEY, codec.raw(960), 32768, 0x1)
DNS_CACHES: Final = MapLayout("cilia_dns_caches", MapKind.HASH, structs.DNS_SET_KEY, structs.DNS_CACHE, 8192, 0x1)
DNS_EVENTS: Final = RingLayout("cilia_dns_events", 1048576)
DNS_METRICS: Final = MapLayout("cilia_dns_metrics", MapKind.PERCPU_ARRAY, codec.U32, codec.U64, 16)
DNS_NAMES: Final = MapLayout("cilia_dns_names", MapKind.HASH, structs.DNS_SET_KEY, codec.raw(3920), 16384, 0x1)
DNS_OVERFLOW: Final = MapLayout(
    "cilia_dns_overflow", MapKind.HASH, structs.DNS_SET_KEY, structs.DNS_OVERFLOW, 8192, 0x1
)
DNS_PATTERNS: Final = MapLayout("cilia_dns_patterns", MapKind.HASH, structs.AUTOMATON_KEY, codec.U32, 32768, 0x1)
DNS_PROXY: Final = MapLayout("cilia_dns_proxy", MapKind.ARRAY, codec.U32, structs.DNS_PROXY, 1)
DNS_QUERIES: Final = MapLayout("cilia_dns_queries", MapKind.HASH, structs.DNS_SET_KEY, codec.raw(448), 16384, 0x1)
DNS_STATES: Final = MapLayout("cilia_dns_states", MapKind.HASH, structs.AUTOMATON_KEY, codec.raw(924), 32768, 0x1)
DNS_SWEPT: Final = MapLayout("cilia_dns_swept", MapKind.ARRAY, codec.U32, codec.U32, 1)
DNS_USES: Final = MapLayout("cilia_dns_uses", MapKind.HASH, structs.DNS_SET_KEY, codec.raw(672), 16384, 0x1)
EGRESS_PATHS: Final = MapLayout(
    "cilia_egress_paths", MapKind.HASH, structs.EGRESS_PATH_KEY, structs.EGRESS_PATH, 64, 0x1
)
EGRESS_RULES: Final = MapLayout(
    "cilia_egress_rules", MapKind.LPM_TRIE, structs.EGRESS_RULE_KEY, structs.EGRESS_RULE, 512000, 0x1
)
ENCRYPTED: Final = MapLayout("cilia_encrypted", MapKind.LPM_TRIE, structs.IPCACHE_KEY, codec.U32, 65536, 0x1)
ENDPOINTS: Final = MapLayout("cilia_endpoints", MapKind.HASH, structs.ENDPOINT_KEY, structs.ENDPOINT, 4096, 0x1)
ENTRY_NODES: Final = MapLayout("cilia_entry_nodes", MapKind.HASH, codec.U32, structs.ENTRY_NODE, 512, 0x1)
EVENT_BUDGETS: Final = MapLayout("cilia_event_budgets", MapKind.ARRAY, codec.U32, structs.EVENT_BUDGET, 32769)
EVENTS: Final = RingLayout("cilia_events", 4194304)
EXTERNAL: Final = MapLayout("cilia_external", MapKind.HASH, codec.U32, structs.EXTERNAL_FLOW, 65536, 0x1)
EXTERNAL_HAND: Final = MapLayout("cilia_external_hand", MapKind.ARRAY, codec.U32, codec.U64, 1)
EXTERNAL_KEYS: Final = MapLayout("cilia_external_keys", MapKind.HASH, structs.NAT_KEY, codec.U32, 131072, 0x1)
FLOW_ACCOUNT: Final = MapLayout("cilia_flow_account", MapKind.ARRAY, codec.U32, structs.FLOW_ACCOUNT, 1, 0x400)
FLOW_SHARES: Final = MapLayout("cilia_flow_shares", MapKind.ARRAY, codec.U32, structs.FLOW_SHARE, 16384, 0x400)
FRAGMENT_PATHS: Final = MapLayout("cilia_fragment_paths", MapKind.ARRAY, codec.U32, structs.FRAGMENT_PATH, 4096)
FRAGMENT_TURNS: Final = MapLayout("cilia_fragment_turns", MapKind.ARRAY, codec.U32, codec.U32, 2048)
FRAGMENTS: Final = MapLayout("cilia_fragments", MapKind.ARRAY, codec.U32, structs.FRAGMENT, 32768)
FRONTENDS: Final = MapLayout("cilia_frontends", MapKind.HASH, structs.FRONTEND_KEY, structs.FRONTEND, 262144, 0x1)
GATEWAYS: Final = MapLayout("cilia_gateways", MapKind.ARRAY, codec.U32, codec.raw(16), 2)
HANDSHAKES: Final = MapLayout("cilia_handshakes", MapKind.LRU_HASH, structs.HANDSHAKE_KEY, codec.U32, 8192)
HOLDS: Final = MapLayout("cilia_holds", MapKind.LPM_TRIE, structs.HOLD_KEY, codec.U64, 262144, 0x1)
HOST_ADDRESSES: Final = MapLayout("cilia_host_addresses", MapKind.HASH, structs.HOST_ADDRESS_KEY, codec.U32, 16384, 0x1)
HOST_GUARDS: Final = MapLayout("cilia_host_guards", MapKind.LPM_TRIE, structs.HOST_GUARD_KEY, codec.U32, 577536, 0x1)
HOST_STATE: Final = MapLayout("cilia_host_state", MapKind.HASH, codec.U32, structs.HOST_STATE, 4)
HTTP_PROXY: Final = MapLayout("cilia_http_proxy", MapKind.ARRAY, codec.U32, structs.HTTP_PROXY, 1)
IPCACHE: Final = MapLayout("cilia_ipcache", MapKind.LPM_TRIE, structs.IPCACHE_KEY, structs.IPCACHE_ENTRY, 512000, 0x1)
L2_CLAIMS: Final = MapLayout("cilia_l2_claims", MapKind.HASH, structs.HOST_ADDRESS_KEY, structs.L2_CLAIM, 16384, 0x1)
LOADS: Final = MapLayout("cilia_loads", MapKind.HASH, structs.BACKEND, codec.U32, 65536, 0x1)
MAGLEV: Final = MapLayout("cilia_maglev", MapKind.HASH, structs.SLOT_KEY, codec.raw(896), 131072, 0x1)
METRICS: Final = MapLayout("cilia_metrics", MapKind.PERCPU_ARRAY, codec.U32, structs.METRIC, 2048)
MOVE_EVENTS: Final = RingLayout("cilia_move_events", 65536)
NAT: Final = MapLayout("cilia_nat", MapKind.HASH, structs.NAT_KEY, structs.NAT_ENTRY, 131072)
NAT_PORTS: Final = MapLayout("cilia_nat_ports", MapKind.ARRAY, codec.U32, structs.NAT_PORTS, 1, 0x400)
NAT_TURNS: Final = MapLayout("cilia_nat_turns", MapKind.HASH, structs.NAT_TURN, structs.NAT_KEY, 65536, 0x1)
NAT_USAGE: Final = MapLayout("cilia_nat_usage", MapKind.ARRAY, codec.U32, structs.NAT_USAGE, 65536)
NEW_OWNERS: Final = MapLayout("cilia_new_owners", MapKind.LRU_HASH, structs.ENDPOINT_KEY, structs.NEW_OWNER, 4096)
NON_MASQUERADE: Final = MapLayout("cilia_non_masquerade", MapKind.LPM_TRIE, structs.IPCACHE_KEY, codec.U32, 512000, 0x1)
NUMBERING: Final = MapLayout("cilia_numbering", MapKind.ARRAY, codec.U32, structs.NUMBERING, 1, 0x400)
POD_POOLS: Final = MapLayout("cilia_pod_pools", MapKind.LPM_TRIE, structs.IPCACHE_KEY, codec.U32, 65536, 0x1)
POLICY: Final = MapLayout("cilia_policy", MapKind.HASH, structs.POLICY_KEY, structs.POLICY_ENTRY, 262144, 0x1)
POLICY_EPOCH: Final = MapLayout("cilia_policy_epoch", MapKind.ARRAY, codec.U32, codec.U32, 1, 0x400)
POLICY_SLOTS: Final = MapLayout("cilia_policy_slots", MapKind.ARRAY, codec.U32, structs.POLICY_SLOT, 4096, 0x400)
PROXY_LIMITS: Final = MapLayout("cilia_proxy_limits", MapKind.HASH, structs.PROXY_USER, codec.U64, 256, 0x1)
PROXY_MOVES: Final = MapLayout("cilia_proxy_moves", MapKind.HASH, structs.MOVE_KEY, structs.MOVE, 65536, 0x1)
REPLACED_FLOWS: Final = MapLayout(
    "cilia_replaced_flows", MapKind.LRU_HASH, structs.NAT_KEY, structs.REPLACED_FLOW, 4096
)
SLOTS: Final = MapLayout("cilia_slots", MapKind.HASH, structs.SLOT_KEY, structs.SLOT, 524288, 0x1)
SOCKET_PODS: Final = MapLayout("cilia_socket_pods", MapKind.HASH, codec.U64, structs.SOCKET_POD, 4096, 0x1)
SOURCE_RANGES: Final = MapLayout(
    "cilia_source_ranges", MapKind.LPM_TRIE, structs.SOURCE_RANGE_KEY, codec.U32, 65536, 0x1
)
