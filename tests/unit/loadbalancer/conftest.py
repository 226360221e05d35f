"""A world for each test."""

import pytest

from tests.unit.loadbalancer.world import World


@pytest.fixture
def world() -> World:
    return World()
