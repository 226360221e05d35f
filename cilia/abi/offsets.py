"""Offsets of members in the structs of the data plane, in bytes.

Generated from BTF by tools/abi.py (make abi); don't edit.
"""

from enum import IntEnum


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
