"""Offsets of members in the structs of the data plane, in bytes.

Generated from BTF by tools/abi.py (make abi); don't edit.
"""

from enum import IntEnum


class AffinityOffset(IntEnum):
    """Members of ``struct affinity``."""

    ADDRESS = 0
    USED = 16
    PORT = 20


class AffinityKeyOffset(IntEnum):
    """Members of ``struct affinity_key``."""

    SERVICE = 0
    CLIENT = 4
    PORT = 20
    PROTOCOL = 22


class AutomatonKeyOffset(IntEnum):
    """Members of ``struct automaton_key``."""

    AUTOMATON = 0
    PART = 8


class BackendOffset(IntEnum):
    """Members of ``struct backend``."""

    SERVICE = 0
    ADDRESS = 4
    PORT = 20
    PROTOCOL = 22


class Ct4KeyOffset(IntEnum):
    """Members of ``struct ct4_key``."""

    ADDRESS = 0
    PORT = 8
    PROTOCOL = 12


class Ct4SlotOffset(IntEnum):
    """Members of ``struct ct4_slot``."""

    KEY = 0
    ENTRY = 16


class Ct6KeyOffset(IntEnum):
    """Members of ``struct ct6_key``."""

    ADDRESS = 0
    PORT = 32
    PROTOCOL = 36


class Ct6SlotOffset(IntEnum):
    """Members of ``struct ct6_slot``."""

    KEY = 0
    ENTRY = 40


class CtEntryOffset(IntEnum):
    """Members of ``struct ct_entry``."""

    GENERATION = 0
    STAMP = 4
    POLICY_SLOT = 8
    BUCKET = 12
    IDENTITY = 20
    LAST_SEEN = 28
    COOKIE = 32
    ENDPOINT = 36
    INITIATOR = 38
    STATE = 39
    REASON = 40
    DIRECTION = 41
    IS_OUTGOING = 42
    ROLE = 43
    BORN = 44
    OWNER = 48
    STARTED = 52
    SIDE = 56
    TWIN = 152
    SERVICE = 172


class CtSideOffset(IntEnum):
    """Members of ``struct ct_side``."""

    PACKETS = 0
    BYTES = 8
    SOURCE_IFINDEX = 16
    IFINDEX = 20
    TUNNEL = 24
    TRACED = 28
    MAC = 32
    TCP_FLAGS = 38
    ACKNOWLEDGED = 40
    FIN = 44


class CtTwinOffset(IntEnum):
    """Members of ``struct ct_twin``."""

    ADDRESS = 0
    PORT = 16
    CLIENT_PORT = 18


class DeviceOffset(IntEnum):
    """Members of ``struct device``."""

    IPV4 = 0
    IPV6 = 16
    ROLE = 32
    IS_L3 = 33


class DnsAddressOffset(IntEnum):
    """Members of ``struct dns_address``."""

    LEARNT_NS = 0
    NAME = 8
    ADDRESS = 16
    EXPIRES = 32


class DnsCacheOffset(IntEnum):
    """Members of ``struct dns_cache``."""

    NAME_SETS = 0
    ADDRESS_SETS = 2


class DnsEventOffset(IntEnum):
    """Members of ``struct dns_event``."""

    EVENT = 0
    LATENCY_US = 104
    BYTES = 108
    OUTCOME = 110
    HAS_RULE = 111
    MESSAGE = 112


class DnsNameOffset(IntEnum):
    """Members of ``struct dns_name``."""

    USED_NS = 0
    ID = 8
    EXPIRES = 16
    ADDRESSES = 20
    LENGTH = 22
    HAS_FLOWS = 23
    TEXT = 24


class DnsOverflowOffset(IntEnum):
    """Members of ``struct dns_overflow``."""

    MAX_RANK = 0
    RANKED = 8
    EVICTED = 12
    REACH = 16


class DnsProxyOffset(IntEnum):
    """Members of ``struct dns_proxy``."""

    IFINDEX = 0
    MAC = 4


class DnsRequestOffset(IntEnum):
    """Members of ``struct dns_request``."""

    CLIENT = 16
    SERVER = 32
    TIME_NS = 48
    LATENCY_US = 56
    CLIENT_PORT = 60
    SERVER_PORT = 62
    IS_ANSWER = 64
    IS_CONTINUED = 65


class DnsReviewOffset(IntEnum):
    """Members of ``struct dns_review``."""

    POD = 16
    PEER = 32
    NAME = 48


class DnsServerOffset(IntEnum):
    """Members of ``struct dns_server``."""

    ADDRESS = 0
    IDENTITY = 16
    ANSWERED = 20
    OWNER = 24
    PORT = 26
    PROTOCOL = 28
    IS_IPV6 = 29


class DnsSetKeyOffset(IntEnum):
    """Members of ``struct dns_set_key``."""

    IFINDEX = 0
    SET = 4
    IS_TRUSTED = 6


class DnsStateOffset(IntEnum):
    """Members of ``struct dns_state``."""

    NEXT = 0
    PATTERN = 80


class DnsUseOffset(IntEnum):
    """Members of ``struct dns_use``."""

    NAME = 0
    SINCE = 8
    UNTIL = 12
    SERVER = 16


class EgressClaimOffset(IntEnum):
    """Members of ``struct egress_claim``."""

    IFINDEX = 0
    MAC = 4


class EgressExitOffset(IntEnum):
    """Members of ``struct egress_exit``."""

    ADDRESS = 0
    IFINDEX = 16
    IS_BOUND = 20
    IS_READY = 21
    HAS_IPSEC = 22


class EgressHeaderOffset(IntEnum):
    """Members of ``struct egress_header``."""

    MAGIC = 0
    KIND = 4
    GROUP = 8


class EgressIpsecKeyOffset(IntEnum):
    """Members of ``struct egress_ipsec_key``."""

    PREFIXLEN = 0
    SOURCE = 4
    DESTINATION = 20


class EgressMappingOffset(IntEnum):
    """Members of ``struct egress_mapping``."""

    POD = 0
    NODE = 16
    GROUP = 20
    SEEN = 24
    COPIED = 28
    ACKNOWLEDGED = 32
    POD_PORT = 36
    STATE = 38
    IS_RESERVED = 39


class EgressNatGroupOffset(IntEnum):
    """Members of ``struct egress_nat_group``."""

    IPV4 = 0
    IPV6 = 24
    PEERS = 48
    FIRST_PORT = 76
    PORTS = 78
    FIRST_OWN_PORT = 80
    OWN_PORTS = 82


class EgressNatLimitsOffset(IntEnum):
    """Members of ``struct egress_nat_limits``."""

    TCP_SECONDS = 0
    TCP_AMPLE_SECONDS = 4
    SYN_SECONDS = 8
    CLOSING_SECONDS = 12
    OTHER_SECONDS = 16
    CROWDED_SECONDS = 20
    MAPPINGS = 24


class EgressPathOffset(IntEnum):
    """Members of ``struct egress_path``."""

    NODE = 0
    IS_FLOATING = 4
    IS_SILENT = 5


class EgressPathKeyOffset(IntEnum):
    """Members of ``struct egress_path_key``."""

    GROUP = 0
    NODE = 4
    FAMILY = 8


class EgressProbeOffset(IntEnum):
    """Members of ``struct egress_probe``."""

    COOKIE = 0
    NODE = 8
    IPV4 = 12
    IPV6 = 16


class EgressRuleOffset(IntEnum):
    """Members of ``struct egress_rule``."""

    GROUP = 0
    IS_DIRECT = 4


class EgressRuleKeyOffset(IntEnum):
    """Members of ``struct egress_rule_key``."""

    PREFIXLEN = 0
    IDENTITY = 4
    ENDPOINT = 8
    FAMILY = 10
    DESTINATION = 12


class EgressShortageOffset(IntEnum):
    """Members of ``struct egress_shortage``."""

    GROUP = 0
    SEEN = 4
    DROPS = 8


class EndpointOffset(IntEnum):
    """Members of ``struct endpoint``."""

    IFINDEX = 0
    IDENTITY = 4
    ID = 8
    POLICY_SLOT = 10
    MAC = 12
    FLAGS = 18


class EndpointKeyOffset(IntEnum):
    """Members of ``struct endpoint_key``."""

    ADDRESS = 0


class EntryNodeOffset(IntEnum):
    """Members of ``struct entry_node``."""

    IPV4 = 0
    IPV6 = 16
    TOTAL = 32


class EventOffset(IntEnum):
    """Members of ``struct event``."""

    TIME_NS = 0
    KIND = 8
    REASON = 9
    DIRECTION = 10
    AUDITED = 11
    FAMILY = 12
    PROTOCOL = 13
    TCP_FLAGS = 14
    HOOK = 15
    LENGTH = 16
    IFINDEX = 20
    IDENTITY = 24
    ENDPOINT = 32
    PORT = 36
    COOKIE = 40
    SOURCE = 44
    DESTINATION = 60
    IS_REPLY = 76
    ICMP_ERROR = 77
    FRONTEND_PORT = 78
    FRONTEND = 80
    EGRESS_COOKIE = 96
    MATCH = 100
    NEXT_HOP = 102
    ICMP_CODE = 103


class EventBudgetOffset(IntEnum):
    """Members of ``struct event_budget``."""

    REFILLED = 0
    CREDIT = 4


class ExternalFlowOffset(IntEnum):
    """Members of ``struct external_flow``."""

    OUTER = 0
    INNER = 40
    TO_BACKEND = 80
    TO_CLIENT = 104
    NUMBER = 128
    SERVICE = 132
    STAMP = 136
    LAST_SEEN = 140
    SEQUENCE = 144
    ACKNOWLEDGED = 148
    TUNNEL = 152
    WAY = 156
    STATE = 157
    IS_TO_POD = 158
    IS_LOAD = 159


class FlowAccountOffset(IntEnum):
    """Members of ``struct flow_account``."""

    CREATED = 0
    REMOVED = 8
    CAPACITY = 16
    SHARE = 24
    SWEEP = 28
    LAST_SWEPT = 32
    LEASE = 36
    IS_PRESSED = 40


class FlowShareOffset(IntEnum):
    """Members of ``struct flow_share``."""

    CREATED = 0
    REMOVED = 4


class FragmentOffset(IntEnum):
    """Members of ``struct fragment``."""

    SOURCE = 0
    DESTINATION = 16
    ID = 32
    IFINDEX = 36
    PORT = 40
    BYTES = 44
    PROTOCOL = 46
    ICMP_TYPE = 47


class FragmentPathOffset(IntEnum):
    """Members of ``struct fragment_path``."""

    HASH = 0
    SEEN = 8
    KIND = 12


class FrontendOffset(IntEnum):
    """Members of ``struct frontend``."""

    SERVICE = 0
    MAGLEV = 4
    SET = 8
    RANGES = 16
    AFFINITY_SECONDS = 24
    COUNT = 28
    FLAGS = 30


class FrontendKeyOffset(IntEnum):
    """Members of ``struct frontend_key``."""

    ADDRESS = 0
    PORT = 16
    PROTOCOL = 18
    IS_EXTERNAL = 19


class HandshakeKeyOffset(IntEnum):
    """Members of ``struct handshake_key``."""

    CLIENT = 0
    SERVER = 16
    CLIENT_PORT = 32
    SERVER_PORT = 34


class HoldKeyOffset(IntEnum):
    """Members of ``struct hold_key``."""

    PREFIXLEN = 0
    ENDPOINT = 4
    ADDRESS = 8


class HopOffset(IntEnum):
    """Members of ``struct hop``."""

    CHECKED = 0
    IFINDEX = 4
    MACS = 8
    MTU = 20
    IS_RESOLVED = 22


class HostAddressKeyOffset(IntEnum):
    """Members of ``struct host_address_key``."""

    ADDRESS = 0


class HostGuardKeyOffset(IntEnum):
    """Members of ``struct host_guard_key``."""

    PREFIXLEN = 0
    DIRECTION = 4
    PROTOCOL = 5
    PORT = 6
    PEER = 8
    ADDRESS = 12


class HostQueryOffset(IntEnum):
    """Members of ``struct host_query``."""

    REMOTE = 16
    LOCAL = 32
    REMOTE_PORT = 48
    LOCAL_PORT = 50
    SLOT = 52
    PROTOCOL = 54
    DIRECTION = 55


class HostStateOffset(IntEnum):
    """Members of ``struct host_state``."""

    DEADLINE_NS = 0
    CONFIRMED_SUBJECT = 8
    TRIAL_SUBJECT = 12
    CONFIRMED_SLOT = 16
    TRIAL_SLOT = 20


class HttpProxyOffset(IntEnum):
    """Members of ``struct http_proxy``."""

    IFINDEX = 0
    NETNS_ID = 4
    MAC = 8


class IpcacheEntryOffset(IntEnum):
    """Members of ``struct ipcache_entry``."""

    IDENTITY = 0
    TUNNEL = 4
    FLAGS = 8
    OWNER = 10


class IpcacheKeyOffset(IntEnum):
    """Members of ``struct ipcache_key``."""

    PREFIXLEN = 0
    ADDRESS = 4


class MetricOffset(IntEnum):
    """Members of ``struct metric``."""

    PACKETS = 0
    BYTES = 8


class MoveOffset(IntEnum):
    """Members of ``struct move``."""

    SINCE_NS = 0
    LISTENER = 8
    STATE = 12


class MoveKeyOffset(IntEnum):
    """Members of ``struct move_key``."""

    CLIENT = 0
    SERVER = 16
    CLIENT_PORT = 32
    SERVER_PORT = 34
    HOME = 36


class NatEntryOffset(IntEnum):
    """Members of ``struct nat_entry``."""

    TAG = 0
    CHECKED = 4
    NUMBER = 8
    ENDPOINT = 12
    PORT = 14
    ADDRESS = 16
    IS_NODE = 32


class NatKeyOffset(IntEnum):
    """Members of ``struct nat_key``."""

    REMOTE = 0
    LOCAL = 16
    REMOTE_PORT = 32
    LOCAL_PORT = 34
    PROTOCOL = 36
    IS_REPLY = 37


class NatPortsOffset(IntEnum):
    """Members of ``struct nat_ports``."""

    FIRST = 0
    LAST = 2
    LOWEST = 4
    HIGHEST = 6


class NatTurnOffset(IntEnum):
    """Members of ``struct nat_turn``."""

    NUMBER = 0
    ENDPOINT = 4


class NatUsageOffset(IntEnum):
    """Members of ``struct nat_usage``."""

    HEAD = 0
    TAIL = 4


class NewOwnerOffset(IntEnum):
    """Members of ``struct new_owner``."""

    OWNER = 0
    SINCE = 4


class NextHopOffset(IntEnum):
    """Members of ``struct next_hop``."""

    IFINDEX = 0
    TUNNEL = 4
    MAC = 8
    IS_QUEUED = 14
    KIND = 15


class NumberingOffset(IntEnum):
    """Members of ``struct numbering``."""

    CLUSTER_ID = 0
    SHIFT = 2


class PacketOffset(IntEnum):
    """Members of ``struct packet``."""

    SOURCE = 0
    DESTINATION = 16
    SOURCE_PORT = 32
    DESTINATION_PORT = 34
    OFFSET = 36
    QUOTED = 38
    FAMILY = 40
    PROTOCOL = 41
    TCP_FLAGS = 42
    ICMP_TYPE = 43
    IS_KNOWN = 44
    IS_ERROR = 45
    HOOK = 46
    FRAGMENT = 47
    FRAGMENT_ID = 48
    IDENTITY = 52
    TUNNEL = 56
    SEQUENCE = 60
    ACKNOWLEDGED = 64
    ICMP_CODE = 68
    IS_FROM_ENVOY = 69
    IS_FORWARDED = 70
    IS_DIRECT = 71
    FRONTEND = 72
    FRONTEND_PORT = 88
    CLIENT_PORT = 90
    TRANSLATION = 92


class PolicyEntryOffset(IntEnum):
    """Members of ``struct policy_entry``."""

    PRECEDENCE = 0
    COOKIE = 4
    DENY = 8
    AUDIT = 9
    IS_MEMBER = 10


class PolicyKeyOffset(IntEnum):
    """Members of ``struct policy_key``."""

    SLOT = 0
    SET = 2
    DIRECTION = 3
    IDENTITY = 4
    PORT = 8
    PROTOCOL = 10
    SHAPE = 11


class PolicySlotOffset(IntEnum):
    """Members of ``struct policy_slot``."""

    CURRENT = 0
    NEXT = 8
    EPOCH = 16
    IDENTITY = 20


class PolicyVersionOffset(IntEnum):
    """Members of ``struct policy_version``."""

    REVISION = 0


class ProxyUserOffset(IntEnum):
    """Members of ``struct proxy_user``."""

    ADDRESS = 0
    IS_SERVER = 16


class ReplacedFlowOffset(IntEnum):
    """Members of ``struct replaced_flow``."""

    BACKEND = 0
    SEQUENCE = 24
    NEW_SEQUENCE = 28


class SlotOffset(IntEnum):
    """Members of ``struct slot``."""

    ADDRESS = 0
    PORT = 16
    WEIGHT = 18
    YIELDS = 20
    ALIAS = 22


class SlotKeyOffset(IntEnum):
    """Members of ``struct slot_key``."""

    SERVICE = 0
    INDEX = 4
    SET = 8


class SocketPodOffset(IntEnum):
    """Members of ``struct socket_pod``."""

    IPV4 = 0
    IPV6 = 16


class SourceRangeKeyOffset(IntEnum):
    """Members of ``struct source_range_key``."""

    PREFIXLEN = 0
    SERVICE = 4
    RANGES = 8
    ADDRESS = 16


class TableHandOffset(IntEnum):
    """Members of ``struct table_hand``."""

    SPARE = 0
    WORD = 8
    UNCOUNTED = 12


class TableHeaderOffset(IntEnum):
    """Members of ``struct table_header``."""

    SECRET = 0
    SETS = 40
    WORDS = 44
    STRIDE = 48
    FIRST_BITS = 52
    FIRST_HAND = 56
    STEP = 60


class TableLineOffset(IntEnum):
    """Members of ``struct table_line``."""

    CELL = 0
