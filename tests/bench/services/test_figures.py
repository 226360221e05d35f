"""Tests that each part of the Service benchmark (bench.services) measures the path it names."""

import asyncio

import pytest

from bench.services.packets import measure_packets
from bench.services.population import numbered
from bench.services.programming import program
from bench.services.traffic import figures_of
from bench.traffic import Sample
from cilia.abi import maps
from laboratory.datapath.rig import SIZES, node
from laboratory.rounds import Rounds


def test_packet_benchmark_measures_each_service_datapath() -> None:
    names = {figure.name for figure in measure_packets(Rounds(lambda _: None), rounds=2, services=10)}
    subjects = ("forward", "reply", "new", "nodeport.tc", "nodeport.xdp")
    assert names >= {f"services.{subject}.{unit}" for subject in subjects for unit in ("ns", "ratio")}


def test_benchmark_reports_programming_time_only_if_all_services_fit_in_bpf_maps() -> None:
    with node(max_entries=SIZES | {maps.SLOTS.name: 1000}) as here:
        for first in (0, 100):
            assert asyncio.run(program(here.objects, numbered(range(first, first + 100), 10))) > 0
        with pytest.raises(AssertionError):
            asyncio.run(program(here.objects, numbered(range(101), 10)))


def test_benchmark_ratio_above_one_means_cilia_is_faster() -> None:
    rates = {"direct": 1000, "tc": 800, "sock": 900, "nft": 400, "iptables": 100}
    samples = {name: [Sample(rate, 1, 1, 1, 1)] for name, rate in rates.items()}
    values = {figure.name: figure.value for figure in figures_of(samples, "rr", 10, is_last=True)}
    assert {name: value for name, value in values.items() if name.endswith("ratio")} == {
        "services.rr.nft.10.ratio": 2,
        "services.rr.iptables.10.ratio": 8,
        "services.rr.ratio": 0.8,
        "services.sock.rr.ratio": 0.9,
    }
    assert values["services.direct.10.packet.ns"] == 500_000
