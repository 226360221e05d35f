"""Tests that components refuse an etcd that a newer release has written to."""

import pytest

from cilia.cli.localcluster.processes import SERVICES
from cilia.contracts.keys import Keys
from cilia.runtime.files.formats import FORMAT_VERSION, UnsupportedFormat
from laboratory.programs.services import Harness
from laboratory.wait import wait_until

NEWER = FORMAT_VERSION + 1


@pytest.mark.parametrize("name", SERVICES)
async def test_component_refuses_to_start_on_newer_etcd_data_format(stage: Harness, name: str) -> None:
    keys = Keys(stage.cluster)
    await stage.kvstore.put(keys.format_version("policy"), b"%d" % NEWER)
    before, _ = await stage.kvstore.range(keys.root)
    with pytest.raises(UnsupportedFormat, match=f"has format version {NEWER}"):
        await stage.run_inside(name)
    assert (await stage.kvstore.range(keys.root))[0] == before


@pytest.mark.parametrize("name", ["ipam", "policy"])
async def test_running_component_exits_on_newer_etcd_data_format(stage: Harness, name: str) -> None:
    keys = Keys(stage.cluster)
    key = keys.format_version("identity")
    async with stage.service(name) as service:
        await wait_until(lambda: stage.kvstore.get(keys.leader(name)))
        await stage.kvstore.put(key, b"%d" % NEWER)
        assert await service.wait() == 1
    said = service.log.read_text()
    assert f"etcd (key {key}) has format version {NEWER}" in said.splitlines()[-1]
    assert "Traceback" not in said
