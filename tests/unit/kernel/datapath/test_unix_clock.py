"""The offset between the kernel's clock and Unix time."""

from types import SimpleNamespace

from cilia.kernel.datapath import clock


def test_ktime_to_unix_time_offset_ignores_preempted_clock_samples(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(clock, "ktime_ns", iter((0, 900, 900, 902, 902, 990)).__next__)
        patch.setattr(clock, "time", SimpleNamespace(time_ns=iter((5001, 5901, 5903)).__next__))
        assert clock.UnixClock.now().offset_ns == 5000
