"""Turns off Hypothesis's time limits, which fail on a busy machine.

It also keeps the garbage collector away from the collected tests, which live until the run ends.
"""

import gc

import pytest
from hypothesis import HealthCheck, settings

settings.register_profile("untimed", settings.default, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish():
    gc.freeze()
