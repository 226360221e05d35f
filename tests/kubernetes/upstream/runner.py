"""Runs each spec of e2e.test in its own process, and collects its log and result."""

import re
import subprocess
import time
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from laboratory.kubernetes.clients import Clients

SPEC_SECONDS: Final = 1800.0


class Verdict(StrEnum):
    """End of a spec."""

    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Outcome:
    """A spec's verdict; ``remark`` is its duration, its log or why it was skipped."""

    name: str
    verdict: Verdict
    remark: str


def read_report(report: Path) -> dict[str, Verdict]:
    """Return the verdicts in a report of JUnit by name."""
    marks = {"failure": Verdict.FAILED, "skipped": Verdict.SKIPPED}
    return {
        case.attrib["name"]: next((marks[mark.tag] for mark in case if mark.tag in marks), Verdict.PASSED)
        for case in ElementTree.parse(report).iter("testcase")
    }


class Runner:
    """e2e.test, as the administrator of a cluster; logs and reports go below ``directory``."""

    def __init__(self, program: Path, clients: Clients, directory: Path) -> None:
        self._program = program
        self._clients = clients
        self._directory = directory

    def list_specs(self) -> list[str]:
        """Return the names of all specs."""
        return sorted(self._execute(self._directory / "list", "--ginkgo.dryRun"))

    def run_spec(self, name: str) -> Outcome:
        """Run a spec. One that skips itself has failed: it showed nothing, and has no excuse."""
        directory = self._directory / re.sub(r"\W+", "-", name.removeprefix("[sig-network] "))[:240]
        began = time.monotonic()
        verdicts = self._execute(directory, f"--ginkgo.focus={re.escape(name)}$")
        if verdicts.get(name) is Verdict.PASSED:
            return Outcome(name, Verdict.PASSED, f"{time.monotonic() - began:.0f} s")
        return Outcome(name, Verdict.FAILED, str(directory / "log"))

    def _execute(self, directory: Path, choice: str) -> dict[str, Verdict]:
        """Return the verdicts of a run that succeeds; of any other, none."""
        directory.mkdir(parents=True, exist_ok=True)
        command = [*self._clients.enter, str(self._program), choice, "--ginkgo.noColor", "--ginkgo.v"]
        command += ["--provider=skeleton", "--disable-log-dump", f"--report-dir={directory}"]
        with (directory / "log").open("w") as log:
            try:
                subprocess.run(
                    command, stdout=log, stderr=log, env=self._clients.environment, timeout=SPEC_SECONDS, check=True
                )
            except subprocess.SubprocessError:  # the report has an interrupted spec as passed
                return {}
        return read_report(directory / "junit_01.xml")
