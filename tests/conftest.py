"""Turns off Hypothesis's time limits, which fail on a busy machine.

It also keeps the garbage collector away from the collected tests, which live until the run ends,
and lets only one of the parallel workers compile each test module.
"""

import fcntl
import gc
import logging
import os
from contextlib import ExitStack
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, settings

from tests.property.examples import examples
from tests.scheduling import Scheduler

settings.register_profile(
    "untimed", settings.default, max_examples=examples(100), deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("untimed")
# Hypothesis would parse the source of each imported module for literals to try, in every worker.
patch("hypothesis.internal.conjecture.providers.is_local_module_file", lambda _: False).start()
os.environ["LANGUAGE"] = "C"  # or argparse searches the disk for a translation of each of its texts


@pytest.fixture(autouse=True)
def remove_log_handlers():
    """Remove the handlers that a test's ``main()`` installs, whose captured stream is closed."""
    before = set(logging.root.handlers)
    yield
    for handler in set(logging.root.handlers) - before:
        logging.root.removeHandler(handler)


@pytest.fixture(scope="module", autouse=True)
def free_simulations(request):
    """Free a module's last simulation, so that its killed processes end in no unrelated test."""
    yield
    if "simulation" in request.node.nodeid:
        from laboratory.simulation.machine.chance import without_collections

        for _ in range(2):  # finalizers keep some objects for one more collection
            with without_collections():
                pass


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    with ExitStack() as stack:
        if isinstance(collector, pytest.Module):  # the other workers then find its bytecode
            fcntl.flock(stack.enter_context(collector.path.open()), fcntl.LOCK_EX)
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    return Scheduler(config, log) if config.args_source is config.ArgsSource.TESTPATHS else None


def pytest_collection_finish():
    gc.freeze()
    gc.set_threshold(10_000)
