"""Tests delivery to rate-limited pods through their link's queue. Policy is evaluated only before
the queue, and a forged packet mark cannot bypass it.
"""

import struct

from cilia.abi.enums import EndpointFlag
from cilia.kernel.datapath.programs import skb_context
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import EGRESS, INGRESS, TC_ACT_OK, TC_ACT_REDIRECT, TC_ACT_SHOT, A, B, Node

MARK_OFFSET = 8
"""Place of ``mark`` in struct __sk_buff."""


def run_marked(here: Node, program: str, device: str, *, mark: int = 0, came_by: int = 0) -> tuple[int, int]:
    """Run a program on a datagram from A to B; return the action and the mark after it."""
    with here.namespace.inside():
        context = skb_context(ifindex=here.devices[device], ingress_ifindex=came_by, mark=mark)
        ran = here.objects.program(program).test_run(udp(A, B), context)
    return ran.retval, struct.unpack_from("=I", ran.context, MARK_OFFSET)[0]


def test_allowed_packet_to_bandwidth_limited_pod_is_marked_for_qdisc(here: Node) -> None:
    here.add_pod(B, flags=EndpointFlag.QUEUED)
    assert run_marked(here, "from_pod", "lxc1") == (TC_ACT_SHOT, 0)
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    here.renew(A.address)
    for _ in range(3):  # the first decides, the others follow
        action, mark = run_marked(here, "from_pod", "lxc1")
        assert (action, mark != 0) == (TC_ACT_REDIRECT, True)
    came_by = here.devices["lxc1"]
    here.realise(B.slot, 2, entry_set=1)  # an empty policy, so that only the mark lets a packet pass
    assert run_marked(here, "to_pod", "lxc2", mark=mark, came_by=came_by)[0] == TC_ACT_OK
    assert run_marked(here, "to_pod", "lxc2", mark=mark + 1, came_by=came_by)[0] == TC_ACT_SHOT
    assert run_marked(here, "to_pod", "lxc2", mark=mark)[0] == TC_ACT_SHOT, "a process of this host set it"


def test_packet_to_pod_without_bandwidth_limit_bypasses_qdisc(here: Node) -> None:
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    assert run_marked(here, "from_pod", "lxc1") == (TC_ACT_REDIRECT, 0)
