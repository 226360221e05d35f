"""Makes each loop of one agent fail, once and then permanently, in the clusters of the soak.

::

    python -m tests.loop_failures [LOOP...]

The soak's traffic runs throughout. Nothing forbidden may pass, running pods lose no request, the
agent's process remains, and its descriptors and threads return to their first number.
"""

import json
import signal
import sys
import time
import traceback
from contextlib import nullcontext, suppress
from urllib.request import urlopen

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.processes import AGENT_METRICS_PORT
from cilia.contracts.agent import AgentStatus
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import inside
from laboratory.policies import Policies
from tests.chaos.journal import Journal, Violation
from tests.soak.changes import apply_policies
from tests.soak.driver import Driver
from tests.soak.faults import ALL_UPDATES
from tests.soak.oracle import Oracle
from tests.soak.site import Site, retry

NODE = "node2"
"""It has servers, a gateway's replica, an egress gateway and BGP sessions."""
HOLDS_NEW_PODS = ("gateway", "egress")
"""Parts of the names of the loops whose feature must know a pod before it starts."""


class LoopDriver(Driver):
    def start_agent(self):
        site = self.site
        self.directory = site.east.layout.directory / "planted"
        (self.directory / "loops").mkdir(parents=True)
        for name in ("once", "always"):
            (self.directory / name).touch()
        site.east.expected_crashes.append("PlantedError")
        # The restarts leave no time for a heartbeat, and a stale node loses its gateway.
        site.east.restart("service/ipam-1", settings={"stale-seconds": "600"})
        site.east.kill(f"agent/{NODE}")
        site.east.start(
            f"agent/{NODE}", prefix=(sys.executable, "-m", "tests.loop_failures.agent", str(self.directory))
        )

    def list_loops(self):
        return sorted(each.name for each in (self.directory / "loops").iterdir())

    def _play(self, loop):
        site, is_alone = self.site, (self.directory / "loops" / loop).read_text() == "alone"
        self.journal.note(f"{loop}: {'restarts alone' if is_alone else 'restarts the core'}")
        holds_pods = not is_alone or loop in ("socket", "calls") or any(each in loop for each in HOLDS_NEW_PODS)
        named = f"background loop {loop!r} failed: PlantedError"
        with site.oracle.outage(*ALL_UPDATES, recovery_seconds=2) if holds_pods else nullcontext():
            (self.directory / "once").write_text(loop)
            self._wait_for(f"the agent to name {loop}", lambda: named in self._read_status())
            self._wait_for(f"a metric to name {loop}", lambda: f'loop="{loop}"' in self._read_metrics())
            (self.directory / "always").write_text(loop)
            time.sleep(1.5)
            if loop != "calls":
                self._wait_for(f"cilia status to name {loop}", lambda: f"in a row: {named}" in self._run_status())
            if not holds_pods:
                self._change_policy_and_start_pod(loop)
            (self.directory / "always").write_text("")
            if holds_pods:
                time.sleep(1)
                retry(lambda: self._start_pod(loop))
        self.played["loop", "edit-policies" if not holds_pods else "", False] += 1

    def _change_policy_and_start_pod(self, loop):
        opened = {name for name, switch in self.site.switches.items() if True in switch.in_force}
        apply_policies(self.site, opened ^ {*self.site.switches})
        self._start_pod(loop)

    def _start_pod(self, loop):
        self.site.create_pod(NODE, f"after-{time.monotonic_ns()}", {"app": "visitor"}).delete()

    def _wait_for(self, what, is_done):
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            with suppress(Failure, OSError):  # the core is starting
                if is_done():
                    return
            time.sleep(0.3)
        raise Violation(f"waited 60 s for {what}: {self._run_status()}")

    def _read_status(self):
        status = self.site.east.agent_call(NODE, "status", Empty(), AgentStatus)
        return "\n".join((status.ailment, *status.warnings))

    def _run_status(self):
        checks = json.loads(Policies(self.site.east).cilia("status", "-o", "json").stdout)["checks"]
        return "\n".join(f"{each['part']}: {each['detail']}" for each in checks if each["level"] != "ok")

    def _read_metrics(self):
        host = self.site.east.host(NODE)  # its firewall admits no other client
        with (
            inside(netns_path(host.network)),
            urlopen(f"http://{host.ipv4}:{AGENT_METRICS_PORT}/metrics", timeout=5) as f,
        ):
            return "".join(line for line in f.read().decode().splitlines() if line.startswith("cilia_loop_failure"))


def main():
    journal = Journal()
    oracle = Oracle(time.monotonic, lambda text: journal.note(f"{text}, at {time.strftime('%X')}"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Site(oracle, journal) as site:
        site.start_clusters("overlay")
        driver = LoopDriver(site, 1)
        driver.start_agent()
        driver.set_up()
        try:
            driver.run(sys.argv[1:] or driver.list_loops())
        except Exception as error:  # the other problems may explain it
            traceback.print_exc()
            driver.problems.append(f"the run ended early: {error!r}")
        problems = driver.problems + oracle.problems(driver.expected_results())
        for problem in problems:
            journal.note(f"FAILED: {problem}")
        if problems:
            journal.note(f"logs are in {site.keep_logs()}")
    journal.note(f"{driver.played.total()} loops failed and recovered; {len(problems)} problems")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
