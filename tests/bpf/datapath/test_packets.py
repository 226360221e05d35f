"""The tests' quickly built frames equal those that scapy builds layer by layer."""

import pytest
from scapy.layers.inet import TCP, UDP
from scapy.layers.l2 import Ether

from laboratory.datapath.packets import PAYLOAD, network, sent, tcp, udp
from laboratory.datapath.rig import A6, W6, A, W


@pytest.mark.parametrize("ends", [(A, W), (W6, A6)], ids=["IPv4", "IPv6"])
def test_packet_builder_output_matches_scapy(ends):
    numbers = {"seq": 2**32 - 1, "ack": 7}
    zero_sum = Ether(udp(*ends, 0))[UDP].chksum
    cases = [(udp(*ends, port), UDP(sport=port, dport=53)) for port in (1, 65535, zero_sum)]
    cases += [(tcp(*ends, 9, 80, each, **numbers), TCP(sport=9, flags=each, **numbers)) for each in (*"FSRPUEC", "SA")]
    lower = Ether(src=ends[0].mac.hex(":"), dst="02:00:00:00:00:99") / network(*ends)
    for frame, layer in cases:
        assert frame == sent(*ends, layer) == bytes(lower / layer / PAYLOAD)
