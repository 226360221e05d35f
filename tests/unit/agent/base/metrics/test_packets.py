"""Packet counters: sums over CPUs by hook and outcome, read at most once a second."""

from collections.abc import Iterator
from typing import cast

from cilia.abi.enums import DropReason, Hook, Outcome
from cilia.abi.structs import Metric
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.diagnostics.metrics import Metrics
from services.agent.base.metrics.packets import DROP_REASON_LABELS, PacketCounters


class FakeObjects:
    """A data plane whose cilia_metrics counts what a test says."""

    def __init__(self) -> None:
        self.reads = 0
        self.counts: dict[tuple[int, Hook], Metric] = {}
        self.closed = False

    def per_cpu_map(self, _layout: object) -> "FakeObjects":
        return self

    def items(self) -> Iterator[tuple[int, Metric]]:
        self.reads += 1
        for outcome in (*Outcome, *DropReason):
            for hook in Hook:
                if hook is not Hook.HOOKS:
                    yield outcome * Hook.HOOKS + hook, self.counts.get((outcome, hook), Metric(0, 0))

    def lookup(self, index: int) -> Metric:
        outcome, hook = divmod(index, Hook.HOOKS)
        return self.counts.get((outcome, Hook(hook)), Metric(0, 0))

    def close(self) -> None:
        self.closed = True


class Setting:
    def __init__(self) -> None:
        self.now = 0.0
        self.objects = FakeObjects()
        self.packets = PacketCounters(cast(LoadedObject, self.objects), clock=lambda: self.now)

    def shown(self) -> dict[str, float]:
        metrics = Metrics()
        self.packets.register_metrics(metrics)
        lines = [line for line in metrics.prometheus().decode().splitlines() if not line.startswith("#")]
        return {name: float(value) for name, _, value in (line.rpartition(" ") for line in lines)}


def test_packet_and_byte_metrics_are_labelled_by_bpf_hook() -> None:
    setting = Setting()
    setting.objects.counts[Outcome.FORWARDED, Hook.FROM_POD] = Metric(3, 300)
    shown = setting.shown()
    assert shown['cilium_forward_count_total{direction="EGRESS",hook="from-pod"}'] == 3
    assert shown['cilium_forward_bytes_total{direction="EGRESS",hook="from-pod"}'] == 300
    assert shown['cilium_forward_count_total{direction="INGRESS",hook="to-pod"}'] == 0


def test_drop_metrics_are_labelled_by_reason_and_bpf_hook() -> None:
    setting = Setting()
    setting.objects.counts[DropReason.POLICY_DENIED, Hook.TO_POD] = Metric(5, 500)
    setting.objects.counts[Outcome.AUDITED, Hook.TO_POD] = Metric(2, 200)
    shown = setting.shown()
    assert shown['cilium_drop_count_total{direction="INGRESS",hook="to-pod",reason="Policy denied"}'] == 5
    assert shown['cilia_audited_packets_total{direction="INGRESS",hook="to-pod"}'] == 2
    dropped = [value for name, value in shown.items() if name.startswith("cilium_drop_count")]
    assert (sum(dropped), len(dropped)) == (5, 7)


def test_rare_drop_reason_gets_metric_series_on_first_drop() -> None:
    setting = Setting()
    before = setting.shown()
    setting.objects.counts[DropReason.CT_CREATE, Hook.FROM_OVERLAY] = Metric(2, 120)
    setting.now = 1.0
    labels = '{direction="INGRESS",hook="from-overlay",reason="CT: Map insertion failed"}'
    assert setting.shown().items() - before.items() == {
        (f"cilium_drop_count_total{labels}", 2),
        (f"cilium_drop_bytes_total{labels}", 120),
    }


def test_drop_reason_labels_are_unique() -> None:
    assert len(set(DROP_REASON_LABELS.values())) == len(DropReason)


def test_lost_and_rate_limited_event_metrics_are_summed_over_bpf_hooks() -> None:
    setting = Setting()
    setting.objects.counts[Outcome.LOST_EVENT, Hook.FROM_POD] = Metric(2, 0)
    setting.objects.counts[Outcome.LOST_EVENT, Hook.TO_UPLINK] = Metric(3, 0)
    setting.objects.counts[Outcome.LIMITED_EVENT, Hook.TO_POD] = Metric(4, 0)
    assert setting.packets.lost_events() == 5
    assert setting.objects.reads == 0
    assert setting.shown()['hubble_lost_events_total{source="perf_event_ring_buffer"}'] == 5
    assert setting.shown()['cilium_bpf_ratelimit_dropped_total{usage="events"}'] == 4


def test_bpf_packet_counter_map_is_read_at_most_once_per_second() -> None:
    setting = Setting()
    setting.shown()
    setting.now = 0.9
    assert setting.packets.packets(Outcome.FORWARDED, Hook.FROM_POD) == 0
    assert setting.objects.reads == 1
    setting.objects.counts[Outcome.FORWARDED, Hook.FROM_POD] = Metric(1, 1)
    setting.now = 1.0
    assert setting.packets.packets(Outcome.FORWARDED, Hook.FROM_POD) == 1
    assert setting.objects.reads == 2


def test_closing_packet_metrics_closes_bpf_counter_map() -> None:
    setting = Setting()
    setting.packets.close()
    assert setting.objects.closed
