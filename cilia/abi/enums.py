"""The C enums of the data plane. Generated from BTF by tools/abi.py (make abi); don't edit."""

from enum import IntEnum


class AutomatonLimit(IntEnum):
    """``enum automaton_limit``."""

    PAGE_STATES = 11
    SYMBOLS = 40
    PARTS = 256
    PART_PAGES = 65536


class BackendFlag(IntEnum):
    """``enum backend_flag``."""

    IN_CLUSTER_SET = 1
    IN_LOCAL_SET = 2
    KEEPS_FLOWS = 4
    IS_REMOTE = 8
    IN_REDIRECT_SET = 16
    SHEDS_FLOWS = 32
    SKIPS_REDIRECT = 64


class ChangePart(IntEnum):
    """``enum change_part``."""

    UNDER_WAY = 15
    DONE = 16


class CtOrigin(IntEnum):
    """``enum ct_origin``."""

    NODE = 2147483646
    DIRECT = 2147483647


class CtRole(IntEnum):
    """``enum ct_role``."""

    FRONT = 1
    BACK = 2
    MOVED = 4
    HAIRPIN = 8
    LOADED = 16
    ASIDE = 128
    SERVICE = 1
    BACKEND = 2
    DISPLACED = 128


class CtState(IntEnum):
    """``enum ct_state``."""

    DENIED = 1
    MIDWAY = 2
    RESET = 4
    ENDING = 8
    ENDED_0 = 16
    ENDED_1 = 32
    DNS = 64
    UPSTREAM = 128
    ENDED = 48
    CARE = 13


class DeviceRole(IntEnum):
    """``enum device_role``."""

    UNKNOWN = 0
    IGNORED = 1
    UPLINK = 2
    BRIDGE = 3
    ROUTER = 4


class DnsKind(IntEnum):
    """``enum dns_kind``."""

    NAMES = 0
    ADDRESSES = 1


class DnsLimit(IntEnum):
    """``enum dns_limit``."""

    ALIASES = 16
    RECORDS = 128
    BYTES = 2048


class DnsOutcome(IntEnum):
    """``enum dns_outcome``."""

    QUERY = 0
    AUDITED = 1
    DENIED = 2
    ANSWER = 3
    MALFORMED = 4
    UNSOLICITED = 5
    TOO_LONG = 6
    NO_ROOM = 7
    NO_PROXY = 8
    LOST_EVENT = 9
    LIMITED_EVENT = 10
    EVICTED = 11
    KINDS = 16


class DnsSearch(IntEnum):
    """``enum dns_search``."""

    SETS = 128
    NAMES = 1792


class DnsSets(IntEnum):
    """``enum dns_sets``."""

    OBSERVED_NAMES = 8
    OBSERVED_ADDRESSES = 16
    QUERIES = 32


class DnsWays(IntEnum):
    """``enum dns_ways``."""

    NAME = 14
    ADDRESS = 24
    QUERY = 56


class DropReason(IntEnum):
    """``enum drop_reason``."""

    INVALID_MAC = 130
    INVALID_SOURCE = 132
    POLICY_DENIED = 133
    INVALID_PACKET = 134
    CT_INVALID = 135
    UNKNOWN_L3 = 139
    MISSING_STAGE = 140
    UNKNOWN_L4 = 142
    UNKNOWN_ICMP_TYPE = 144
    NO_TUNNEL_KEY = 147
    UNKNOWN_TARGET = 150
    NO_ENDPOINT = 152
    CT_CREATE = 155
    INVALID_EXTENSION = 156
    FRAGMENT = 157
    NO_BACKEND = 158
    NO_OVERLAY = 160
    TOO_BIG = 161
    NAT_NO_PORT = 167
    NAT_PROTOCOL = 168
    ENCAP_PROHIBITED = 170
    INVALID_IDENTITY = 171
    UNKNOWN_SENDER = 172
    FRAGMENT_UNKNOWN = 175
    SOURCE_RANGE = 177
    DENIED_BY_RULE = 181
    AUTH_REQUIRED = 189
    NO_EGRESS_GATEWAY = 194
    UNENCRYPTED = 195
    TTL_EXCEEDED = 196
    POLICY_NOT_READY = 203
    NO_EGRESS_IP = 204
    PROXY_LIMIT = 237
    PROXY_NOT_READY = 238
    PEER_NOT_READY = 239
    CT_MIDWAY = 240
    CT_REUSED = 241
    INVALID_FRAGMENT = 242
    INVALID_ADDRESS = 243
    OWN_SOURCE = 244
    MARTIAN = 245
    CT_QUOTA = 246
    INVALID_OFFLOAD = 247
    BARRED = 248
    NO_FRONTEND = 249
    NAT_QUOTA = 250
    NAT_NO_ROOM = 251
    NO_REMOTE_NODE = 252
    UNKNOWN_NEXT_HOP = 253
    UNKNOWN_DEVICE = 254
    PROXY_RESET = 255


class EgressBits(IntEnum):
    """``enum egress_bits``."""

    POD = 48
    FAMILY = 64


class EgressFrame(IntEnum):
    """``enum egress_frame``."""

    NONE = 0
    DATA = 1
    REPLY = 2
    PROBE = 3
    ANSWER = 4
    COPY = 5
    SYNC = 6
    REFERRAL = 7
    TRANSLATED = 8


class EgressNatLimit(IntEnum):
    """``enum egress_nat_limit``."""

    PEERS = 7
    BATCH = 64


class EgressNatState(IntEnum):
    """``enum egress_nat_state``."""

    OPEN = 1
    POD_FIN = 2
    SERVER_FIN = 4
    RESET = 8


class EgressWire(IntEnum):
    """``enum egress_wire``."""

    VNI = 254
    ETHERTYPE = 34997
    SYNC_ETHERTYPE = 34998
    LOCAL_INDEX = 49439
    MAGIC = 40200050


class EncryptedKind(IntEnum):
    """``enum encrypted_kind``."""

    NONE = 0
    PODS = 1
    NODE = 2


class EndpointFlag(IntEnum):
    """``enum endpoint_flag``."""

    AUDIT = 1
    QUEUED = 2
    PROXY_ARP = 4
    MAC_LEARNT = 240


class EntryNodeLimit(IntEnum):
    """``enum entry_node_limit``."""

    MAX_ERROR_COPIES = 64
    MAX_ENTRY_NODES = 256


class EventKind(IntEnum):
    """``enum event_kind``."""

    VERDICT = 1
    DROP = 2
    TRACE = 3


class ExternalState(IntEnum):
    """``enum external_state``."""

    ANSWERED = 1
    PROVEN = 2
    RESET = 4
    CLIENT_ENDED = 8
    BACKEND_ENDED = 16
    RELAYED = 32
    TENTATIVE = 64
    FROM_NODE = 128
    ENDED = 24


class FamilyRule(IntEnum):
    """``enum family_rule``."""

    PROTOCOL = 255


class FlowShareLimit(IntEnum):
    """``enum flow_share_limit``."""

    ENDPOINTS = 4096
    SHARES = 16384


class FragmentKind(IntEnum):
    """``enum fragment_kind``."""

    NONE = 0
    FIRST = 1
    LATER = 2


class FragmentLimit(IntEnum):
    """``enum fragment_limit``."""

    SLOTS = 16
    ROOMS = 512
    FRAGMENTS = 32768


class FragmentPathKind(IntEnum):
    """``enum fragment_path_kind``."""

    PATH_UNKNOWN = 0
    PATH_WAITING = 1
    PATH_HOST = 2
    PATH_DIVERTED = 3


class FragmentSender(IntEnum):
    """``enum fragment_sender``."""

    POD = 0
    POD_AT_UPLINK = 1
    TUNNEL = 2
    UNDERLAY = 3
    SENDERS = 4


class FrontendFlag(IntEnum):
    """``enum frontend_flag``."""

    LOCAL = 1
    REJECTS = 2
    DSR = 4
    DENIES_RANGES = 8
    HOST_PORT = 16
    LEAST_LOADED = 32
    HAS_REDIRECT = 64
    ONLY_REDIRECT = 128


class FrontendScope(IntEnum):
    """``enum frontend_scope``."""

    INTERNAL = 0
    EXTERNAL = 1
    REDIRECT = 2
    HANDOVER = 3


class GatewayFamily(IntEnum):
    """``enum gateway_family``."""

    IPV4 = 0
    IPV6 = 1
    GATEWAYS = 2


class GuardPeer(IntEnum):
    """``enum guard_peer``."""

    PREFIX = 0
    NODES = 1
    PODS = 2
    LOCAL_PODS = 3
    UNHELD = 4
    SNAPSHOT = 5
    NAME = 8


class Hook(IntEnum):
    """``enum hook``."""

    FROM_POD = 0
    TO_POD = 1
    FROM_OVERLAY = 2
    TO_OVERLAY = 3
    FROM_UPLINK = 4
    TO_UPLINK = 5
    XDP = 6
    HOOKS = 8


class HopBits(IntEnum):
    """``enum hop_bits``."""

    KIND = 63
    DIRECT = 64
    ENCRYPTED = 128


class HostAddressKind(IntEnum):
    """``enum host_address_kind``."""

    OWN = 1
    BROADCAST = 2


class HostConstant(IntEnum):
    """``enum host_constant``."""

    DNS_IFINDEX = 1
    GUARD_BITS = 64
    SNAPSHOT_SUBJECT = 268435455
    SNAPSHOT_REMOTE_POD = 16777215


class Identity(IntEnum):
    """``enum identity``."""

    UNKNOWN = 0
    HOST = 1
    WORLD = 2
    HEALTH = 4
    REMOTE_NODE = 6
    WORLD_IPV4 = 9
    WORLD_IPV6 = 10
    POD = 255
    ALLOCATED = 256


class IdentityScope(IntEnum):
    """``enum identity_scope``."""

    PREFIX = 1
    NODE = 2
    SHIFT = 24


class IpcacheFlag(IntEnum):
    """``enum ipcache_flag``."""

    ROUTED = 1
    BARRED = 2
    FOREIGN = 4
    UNPLACED = 8
    HIDES_PREFIX = 16
    CILIUM = 32
    KEEPS_PODS = 64
    ADVERTISED = 128


class L3Kind(IntEnum):
    """``enum l3_kind``."""

    OTHER = 1
    WIREGUARD = 2
    IPSEC = 3


class MatchBits(IntEnum):
    """``enum match_bits``."""

    SHAPE = 31
    NO_RULE = 30
    PEER = 32
    AUDITED = 64
    EVALUATED = 128


class MoveState(IntEnum):
    """``enum move_state``."""

    PENDING = 0
    CONFIRMED = 1
    REFUSED = 2
    OBSOLETE = 3


class NameRule(IntEnum):
    """``enum name_rule``."""

    PROTOCOL_DNS_UDP = 43
    PROTOCOL_DNS_TCP = 44
    PEER_BY_NAME = 253


class NextHopKind(IntEnum):
    """``enum next_hop_kind``."""

    UNKNOWN = 0
    HOST = 1
    POD = 2
    TUNNEL = 3
    ROUTE = 4
    PROXY = 5
    RESET = 6
    EGRESS = 7
    KINDS = 8


class Outcome(IntEnum):
    """``enum outcome``."""

    FORWARDED = 0
    LOST_EVENT = 1
    LIMITED_EVENT = 2
    AUDITED = 3
    AUTOCONFIGURATION = 4


class PeerSet(IntEnum):
    """``enum peer_set``."""

    SHARED = 252
    EVERY_POD = 254


class PolicyDirection(IntEnum):
    """``enum policy_direction``."""

    INGRESS = 0
    EGRESS = 1


class PolicyLimit(IntEnum):
    """``enum policy_limit``."""

    SLOTS = 4096
    ENTRIES = 262144
    ADDRESS_BUCKETS = 65536


class PolicyPrecedence(IntEnum):
    """``enum policy_precedence``."""

    AUDITED_DEFAULT = 4294967040
    ALLOW = 4294967041
    AUDITED_AUTH = 4294967168
    LOW_AUDITED_DENY = 4294967169
    AUTH = 4294967170
    AUTH_AUDITED_DENY = 4294967171
    AUTH_FAILS = 4294967172
    AUDITED_DENY = 4294967294
    DENY = 4294967295


class PolicyShape(IntEnum):
    """``enum policy_shape``."""

    ANY = 0
    PROTOCOL = 1
    PORT = 17
    SHAPES = 18


class ProxyLink(IntEnum):
    """``enum proxy_link``."""

    TO_POD_MARK = 1
    TO_POD_MAC = 198


class ProxyRule(IntEnum):
    """``enum proxy_rule``."""

    PROTOCOL = 60
    LISTENER = 2147483648
    OPEN = 1073741824
    AUDITED = 1
    VERSION = 126
    PROTECTING = 2147483649
    CLOSING = 2147483651


class SharedBudget(IntEnum):
    """``enum shared_budget``."""

    ERROR_COPIES = 32760
    NODE = 32768


class SocketConstant(IntEnum):
    """``enum socket_constant``."""

    NETNS_BITS = 61
    PROBE_ADDRESS = 2131497242


class TableLimit(IntEnum):
    """``enum table_limit``."""

    CELLS = 16
    SLOTS_PER_SET = 4
    MAX_SLOTS = 16777216
    ROW_BITS = 2046
    HELD_BACK = 64


class TcpFlag(IntEnum):
    """``enum tcp_flag``."""

    FIN = 1
    SYN = 2
    RST = 4
    ACK = 16


class TierBits(IntEnum):
    """``enum tier_bits``."""

    MASK = 4026531840
    ENTRY = 3758096384
    PEER = 134217728
    UNMARKED = 67108864
    BY_RULE = 33554432
    BY_FAMILY = 16777216
    NAMES = 16776960


class Way(IntEnum):
    """``enum way``."""

    LOCAL = 1
    SNAT = 2
    DSR = 3
    GUEST = 4
    REMOTE_SNAT = 4
