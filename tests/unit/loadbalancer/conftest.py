"""Fixture that gives each loadbalancer test a fresh in-memory cluster state."""

import pytest

from tests.unit.loadbalancer.world import World


@pytest.fixture
def world() -> World:
    return World()
