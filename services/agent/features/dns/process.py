"""Manages ``cilia-dns``: sets the TCP ports to proxy, starts the process if so configured, and
reports its status.

The settings are passed in a file (:mod:`cilia.model.dns.files`), so ``cilia-dns`` can run and
restart while the agent is down.
"""

import os
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.abi import maps
from cilia.abi.structs import DnsProxy
from cilia.contracts.agent import RuleNeeds
from cilia.contracts.ids import Identity
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from cilia.model.dns.files import NAMES_FILE, PROXY_FILE, STATUS_SOCKET, ProxySettings, dns_directory
from cilia.model.dns.message import Rcode
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.files.disk import replace_file
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.dns_status import why_not_serving
from services.agent.base.helper_process import HelperDown, HelperProcess
from services.agent.base.subsystem import Subsystem
from services.agent.core.policy.reconciler import PolicyReconciler

CHECK_SECONDS: Final = 1.0
STATUS_SECONDS: Final = 3.0
GRACE_SECONDS: Final = 5.0
"""Time that the process has to start or recover before the status warns."""
LINGER_SECONDS: Final = 30.0
"""Time for which a port stays open after its last rule, because short-lived pods come back."""
_EFFECTS: Final = {PROXY_FILE: "DNS over TCP under DNS rules", NAMES_FILE: "service names"}


class DnsProcessSubsystem(Subsystem):
    """The agent's side of ``cilia-dns``."""

    def __init__(self, config: Config, kernel: Kernel, policy: PolicyReconciler) -> None:
        self._config, self._kernel, self._policy = config, kernel, policy
        self._ports = policy.dns_ports()
        self._directory = dns_directory(config.state_directory).absolute()
        self._changed = Wakeup()
        self._last_needed: dict[int, float] = {}
        """Port -> last time at which a rule had it."""
        self._process = HelperProcess(
            "services.dns",
            self._directory,
            config,
            maps.DNS_PROXY.name,
            config.dns.start_process,
            self._unregister_proxy,
        )
        self._write_problem = ""
        self._problem = ""
        self._problem_since = 0.0
        policy.dns_rules_changed.subscribe(self.policy_changed)
        policy.obstacle_finders.append(self.find_obstacles)

    async def find_obstacles(self, needs: RuleNeeds) -> dict[Identity, str]:
        """Return the identities whose DNS rules lack the proxy, each with the reason."""
        if not (needs.dns_proxy and self._ports):
            return {}
        unwritten = self._write_problem or ("" if self._ports <= self._last_needed.keys() else "it lacks a new port")
        if not (problem := unwritten or await why_not_serving(self._directory / PROXY_FILE)):
            return {}
        users = (each for slot, each in self._policy.slot_identities().items() if self._policy.dns_ports(slot))
        return dict.fromkeys(users, f"DNS rules need cilia-dns for DNS over TCP, but {problem}")

    def policy_changed(self) -> None:
        """Read the ports again, and act on a change at once."""
        if (ports := self._policy.dns_ports()) != self._ports:
            self._ports = ports
            self._changed.set()

    def loops(self) -> dict[str, Loop]:
        """Return the loop that maintains the file and checks the process."""
        return {"dns process": self._run}

    def warnings(self) -> Iterable[str]:
        """Return why the process does not work, if the node needs it."""
        is_lasting = time.monotonic() - self._problem_since >= GRACE_SECONDS
        return self._write_problem, self._problem if is_lasting else ""

    async def _run(self) -> None:
        self.policy_changed()
        while True:
            is_active = await self.check(time.monotonic())
            await self._changed.wait(CHECK_SECONDS if is_active else None)

    async def check(self, now: float) -> bool:
        """Update the file and check the process once. Return False if there is nothing to watch."""
        lingering = {port: last for port, last in self._last_needed.items() if now - last < LINGER_SECONDS}
        self._last_needed = lingering | dict.fromkeys(self._ports, now)
        try:
            self._configure_proxy()
            self._write_problem = ""
        except OSError as error:
            self._write_problem = f"failed to configure the proxy for DNS over TCP, will retry: {error}"
        if not self._problem:
            self._problem_since = now
        effects = " and ".join(effect for name, effect in _EFFECTS.items() if (self._directory / name).exists())
        problem = await self._check_process() if effects else ""
        self._problem = problem and f"this node needs cilia-dns for {effects}, but {problem}"
        return bool(self._process.has_child or effects or self._write_problem or self._config.names.enabled)

    def _configure_proxy(self) -> None:
        config, path = self._config, self._directory / PROXY_FILE
        if not self._last_needed:
            path.unlink(missing_ok=True)
            return
        settings = ProxySettings(
            ports=tuple(sorted(self._last_needed)),
            versions=config.versions,
            denial_rcode=Rcode[config.dns.denial.name],
            pin_directory=os.path.abspath(config.pin_directory),
            ingress_block=config.block,
            mtu_bytes=self._kernel.devices.mtu_bytes,
        )
        encoded = msgspec.json.encode(settings)
        if not path.exists() or path.read_bytes() != encoded:
            self._directory.mkdir(0o700, parents=True, exist_ok=True)
            replace_file(path, encoded)

    async def _check_process(self) -> str:
        try:
            report = await self._process.query(STATUS_SOCKET, STATUS_SECONDS, lambda raw: raw.decode(errors="replace"))
        except HelperDown as error:
            return f"it {error}"
        return f"it reports: {'; '.join(report.splitlines())}" if report else ""

    def _unregister_proxy(self) -> None:
        """Tell the BPF programs that there is no proxy, which a killed process could not do."""
        with suppress(DatapathError), Map.open_pinned(Path(self._config.pin_directory), maps.DNS_PROXY) as table:
            table.update(0, DnsProxy(0, bytes(6)))
