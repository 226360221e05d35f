"""Replaces the standard library's clocks and random generators while a simulation runs.

Third-party libraries look the clocks up by name, so patching the modules is enough for them.
Cilia's functions take clocks as default arguments, which such a patch does not reach. Those
defaults are replaced once, by wrappers that use the simulation's clock whenever a simulation is
running.
"""

import gc
import logging
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from types import FunctionType
from typing import Any, Final, Protocol
from unittest.mock import patch

WALL_SECONDS: Final = 1_700_000_000.0
"""Unix time at which a simulation's machine was started."""


class Machine(Protocol):
    """A source of time and randomness."""

    chance: random.Random

    def monotonic(self) -> float:
        """Return seconds since the machine's start."""
        ...

    def wall(self) -> float:
        """Return the Unix time that the present process reads."""
        ...


class _Present:
    machine: Machine | None = None


_REAL: Final[dict[str, Callable[..., Any]]] = {
    name: getattr(time, name) for name in ("monotonic", "time", "time_ns", "perf_counter_ns", "clock_gettime_ns")
}


def _monotonic() -> float:
    return _REAL["monotonic"]() if _Present.machine is None else _Present.machine.monotonic()


def _time() -> float:
    return _REAL["time"]() if _Present.machine is None else _Present.machine.wall()


@cache
def _replace_defaults() -> None:
    """Replace the clocks in the default arguments of all existing functions."""
    replaced = {_REAL["monotonic"]: _monotonic, _REAL["time"]: _time}

    def fresh(value: Any) -> Any:
        return replaced.get(value, value) if type(value) is type(time.time) else value

    was_frozen = gc.get_freeze_count()
    gc.unfreeze()  # get_objects() omits frozen objects
    objects = gc.get_objects()
    if was_frozen:
        gc.freeze()
    for function in objects:
        if type(function) is not FunctionType:
            continue
        if function.__defaults__:
            defaults = tuple(map(fresh, function.__defaults__))
            if defaults != function.__defaults__:
                function.__defaults__ = defaults
        if function.__kwdefaults__:
            function.__kwdefaults__.update({name: fresh(value) for name, value in function.__kwdefaults__.items()})


@contextmanager
def taken_over(machine: Machine) -> Iterator[None]:
    """Give all clocks and randomness of this interpreter to a simulation, for the block."""
    _replace_defaults()
    seed, state = random.Random.seed, random.getstate()

    def seed_from_chance(self: random.Random, a: Any = None, version: int = 2) -> None:
        seed(self, machine.chance.getrandbits(64) if a is None else a, version)

    random.seed(machine.chance.getrandbits(64))
    with (
        patch.object(time, "monotonic", machine.monotonic),
        patch.object(time, "time", machine.wall),
        patch.object(time, "time_ns", lambda: int(machine.wall() * 1e9)),
        patch.object(time, "perf_counter_ns", lambda: int(machine.monotonic() * 1e9)),
        patch.object(time, "clock_gettime_ns", lambda _clock: int(machine.monotonic() * 1e9)),
        patch.object(os, "urandom", machine.chance.randbytes),
        patch.object(random, "_urandom", machine.chance.randbytes),
        patch.object(random.Random, "seed", seed_from_chance),
    ):
        _Present.machine = machine
        try:
            yield
        finally:
            _Present.machine = None
            random.setstate(state)


@contextmanager
def without_collections() -> Iterator[None]:
    """Postpone garbage collection until after the block, because its timing is not deterministic.

    Errors and log messages from finalising interrupted processes are suppressed.
    """
    complain, disabled = sys.unraisablehook, logging.root.manager.disable
    gc.disable()
    try:
        with patch.object(gc, "collect", lambda *_: 0):
            yield
    finally:
        sys.unraisablehook = lambda _: None
        logging.disable()
        gc.enable()
        gc.collect()
        logging.disable(disabled)
        sys.unraisablehook = complain
