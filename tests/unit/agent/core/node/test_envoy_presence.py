"""The agent reports whether Envoy is installed."""

import asyncio

from services.agent.core.node.subsystem import EnvoyPresence
from tests.fakes.clock import in_fake_time
from tests.unit.agent.core.node.test_membership import answer
from tests.unit.agent.core.node.test_registration import Setting
from tests.unit.envoy.test_program import install


@in_fake_time
async def test_agent_immediately_reports_when_envoy_is_installed_or_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(asyncio, "to_thread", lambda call, name: asyncio.sleep(0, call(name)))
    setting, program, reports = Setting(tmp_path), tmp_path / "envoy", []
    presence = EnvoyPresence(install(program, mode=0o700))
    assert "cannot run it" in presence.warnings()[0]

    def register(request):
        reports.append((request.has_envoy, setting.registration.is_registered))
        return answer()

    setting.bus.answers["ipam.register"] = register
    setting.start(setting.registration.run, lambda: presence.run(setting.registration))
    await asyncio.sleep(61)
    program.chmod(0o755)
    await asyncio.sleep(20)
    assert reports == [(False, False), (True, True)]
    await asyncio.sleep(400)
    program.unlink()
    await asyncio.sleep(20)
    assert (reports[2:], presence.warnings()) == ([(False, True)], [])
    await setting.stop()
