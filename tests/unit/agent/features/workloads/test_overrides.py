"""Tests how the agent applies and reports the overrides of its node."""

import pytest

from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.node_config import OVERRIDABLE, Override
from cilia.contracts.workloads import Machine
from cilia.migration.node_config import read_node_config
from cilia.runtime.configuration.config import load
from services.agent.base.config import Config
from services.agent.features.workloads.overrides import FirstOverrides, NodeOverrides
from tests.unit.migration.test_node_config import EVERY_KEY, parsed

BASE = load(Config, ["--node=n1", "--ipv4=192.0.2.1"], {})


def machine(**settings: str) -> Machine:
    return Machine(overrides=tuple(Override(name, value, "a") for name, value in settings.items()))


def test_each_supported_key_changes_its_setting_but_not_the_digest_of_shared_settings() -> None:
    found = NodeOverrides(BASE, Machine(overrides=read_node_config(parsed(EVERY_KEY)).overrides))
    assert (found.replaced_settings().keys(), [*found.warnings()]) == ({*OVERRIDABLE.values()}, [])
    assert found.config.uplinks == ("Eth0", "bond+")
    usual = RunningSettings("n1", BASE).digest
    assert RunningSettings("n1", found.config, replaced=found.replaced_settings()).digest == usual
    assert RunningSettings("n1", found.config).digest != usual


def test_agent_refuses_invalid_and_forbidden_overrides_and_keeps_the_others() -> None:
    found = NodeOverrides(BASE, machine(mtu="5", object_file="/tmp/a.o", uplinks="eth1"))
    assert found.replaced_settings() == {"uplinks": ""}
    invalid, forbidden = found.warnings()
    assert invalid.startswith("CiliumNodeConfig a: mtu = 5 has no effect: must be")
    assert "object_file = /tmp/a.o has no effect: this agent does not permit" in forbidden


def test_changed_and_removed_overrides_ask_for_a_restart_until_they_are_undone() -> None:
    found = NodeOverrides(BASE, machine(mtu="1400", uplinks="eth1"))
    found.observe(machine(mtu="1300"))
    assert next(found.warnings()).endswith("restart its agent to apply uplinks = empty, mtu = 1300")
    found.observe(machine(mtu="1400", uplinks="eth1"))
    assert not [*found.warnings()]


def test_only_the_first_row_of_a_new_node_restarts_the_agent() -> None:
    with pytest.raises(FirstOverrides) as raised:
        NodeOverrides(BASE).observe(machine(mtu="1400"))
    assert raised.value.overrides.config.mtu == 1400
    found = NodeOverrides(BASE)
    found.observe(machine())
    found.observe(machine(mtu="1400"))
    assert (found.config.mtu, len([*found.warnings()])) == (0, 1)
