"""Tests a router pod's flow to a natively routed pod, which passes the host's stack."""

from socket import IPPROTO_UDP

import pytest

from cilia.abi import maps
from cilia.abi.enums import DeviceRole
from cilia.abi.structs import Device
from laboratory.datapath.edge import PEER, Edge, framed
from laboratory.datapath.rig import A6, EGRESS, TC_ACT_OK, A, mapped
from laboratory.datapath.talk import Talk
from services.agent.core.endpoint.subsystem import write_pools


@pytest.mark.parametrize("is_ipv6", [False, True])
def test_routers_packet_leaves_with_its_source_and_the_reply_is_admitted(native: Edge, is_ipv6: bool) -> None:
    here, talk = native.here, Talk(is_ipv6, IPPROTO_UDP)
    write_pools(here.objects, here.note_change, ())
    here.allow(A, EGRESS)
    with here.objects.map(maps.DEVICES) as devices:
        devices.update(here.devices[A.device], Device(mapped(A.address), mapped(A6.address), DeviceRole.ROUTER, 0))
        try:
            for _ in range(2):
                forwarded = talk.packet(talk.stranger, talk.remote, hops=63)
                assert native.from_pod(talk.packet(talk.stranger, talk.remote)) == (PEER, forwarded)
                reply = framed(talk.packet(talk.remote, talk.stranger))
                assert native.is_for_host(reply)
                here.note_change()
                assert here.run("to_pod", reply, A.device).retval == TC_ACT_OK
        finally:
            devices.delete(here.devices[A.device])
