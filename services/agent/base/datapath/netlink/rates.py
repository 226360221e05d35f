"""Limits a device's transmit rate with a token bucket qdisc (tc-tbf).

Excess packets are delayed, or dropped if they would wait too long. Layouts follow
linux/pkt_sched.h.
"""

import struct
from typing import Final

from cilia.runtime.netlink.rtnetlink import NLM_F_CREATE, NLM_F_EXCL, Request, attribute
from cilia.runtime.netlink.tc import RTM_NEWQDISC, TCA_KIND, TCA_OPTIONS, TCMSG

TC_H_ROOT: Final = 0xFFFF_FFFF
HANDLE: Final = 0xC11A_0000
TCA_TBF_PARMS, TCA_TBF_RATE64, TCA_TBF_BURST = 1, 4, 6
LINKLAYER_ETHERNET: Final = 1
MAX_U32: Final = 0xFFFF_FFFF

BURST_SECONDS: Final = 0.01
MIN_BURST_BYTES: Final = 16_384
QUEUE_SECONDS: Final = 0.05
MIN_QUEUE_BYTES: Final = 65_536
"""The burst and the queue each hold this many seconds of traffic, but at least this many bytes."""

_PARAMETERS: Final = struct.Struct("=BBHhHI12xIII")
"""``struct tc_tbf_qopt``: the rate's ``struct tc_ratespec``, no peak rate, limit, buffer, MTU."""


def limit_rate(ifindex: int, bits_per_second: int) -> Request:
    """Return the request that limits a device's average rate. It must have no root qdisc yet."""
    rate = bits_per_second // 8
    burst = max(int(rate * BURST_SECONDS), MIN_BURST_BYTES)
    limit = max(int(rate * QUEUE_SECONDS), MIN_QUEUE_BYTES)
    options = attribute(
        TCA_TBF_PARMS, _PARAMETERS.pack(0, LINKLAYER_ETHERNET, 0, 0, 0, min(rate, MAX_U32), limit, 0, 0)
    )
    options += attribute(TCA_TBF_RATE64, struct.pack("=Q", rate))
    options += attribute(TCA_TBF_BURST, struct.pack("=I", burst))
    message = TCMSG.pack(0, ifindex, HANDLE, TC_H_ROOT, 0)
    message += attribute(TCA_KIND, b"tbf\0") + attribute(TCA_OPTIONS, options)
    return Request(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, message)
