"""Opens what each release has stored, as after a restore on new machines.

``data/RELEASE.tar.xz`` has a backup of etcd, the agents' state directories, the certificates and
the flow history of a cluster of that release, and the inventory that the release showed of them.
Release 0.1 has no certificates, Services or flow history here. To record this tree's::

    python -m tests.cluster.upgrade.archives RELEASE
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster, hubble_with_history
from cilia.cli.localcluster.state import StartedProcess
from laboratory.faults.etcd_backups import PEER, data_directory
from laboratory.programs.former_tree import ROOT
from tests.cluster.upgrade.releases import NODES, Release
from tests.cluster.upgrade.stored import with_added_fields
from tests.cluster.upgrade.whole import Scenario

ARCHIVES: Final = Path(__file__).with_name("data")
TODAY: Final = Release(ROOT, "stored")
KEPT: Final = ("backup.db", "history", "inventory.json", "pki", "state")
AGENTS: Final = tuple(f"agent/{node}" for node in NODES)


def run_archive(archive: Path) -> list[str]:
    """Start a cluster on the data of one release; return what went wrong."""
    with TemporaryDirectory() as scratch:
        files = Path(scratch)
        subprocess.run(["tar", "-xf", archive, "-C", files], check=True)
        recorded = json.loads((files / "inventory.json").read_text())
        cluster = _start_without_agents(files)
    try:
        scenario = Scenario(TODAY, cluster)
        scenario.before, scenario.stored_at = with_added_fields(recorded["inventory"], TODAY.cluster), recorded["time"]
        problems = scenario.check_stored("before the agents start")
        for name in AGENTS:
            cluster.start(name)
        scenario.use_stored()
        scenario.before = {kind: scenario.before[kind] for kind in ("node", "recorded flow")}
        problems += scenario.check_stored("with the agents") + scenario.read_alarms()
    finally:
        cluster.down()
    print(f"{archive.name}: {sum(map(len, recorded['inventory'].values()))} items", flush=True)
    return [f"{archive.name}: {problem}" for problem in problems]


def _start_without_agents(files: Path) -> LocalCluster:
    """Start the control plane on the files. Agents would withdraw the pods, which do not exist."""
    has_tls = (files / "pki").exists()
    for step in ("init", "rotate") if has_tls else ():  # certificates expire after a year
        TODAY.cilia("pki", step, "--directory", str(files / "pki"))

    class Restored(LocalCluster):
        def _make_credentials(self):
            shutil.copytree(files / "pki", self.layout.credentials)
            return super()._make_credentials()

        def _start(self, wanted, progress, timeout_seconds):
            for name in {"history", "state"} & {path.name for path in files.iterdir()}:
                shutil.copytree(files / name, self.layout.directory / name)
            member = ("--data-dir", str(data_directory(self)), "--name", "one", "--peers", f"one={PEER}")
            TODAY.cilia("restore", str(files / "backup.db"), *member)
            self._save_processes(
                {name: StartedProcess(command, namespace, 0, 0) for name, (namespace, command) in wanted.items()}
            )
            self.restart_gently(["etcd", "nats"], progress)
            if has_tls:
                processes.authorize_etcd(self.layout)
            self.restart_gently([name for name in wanted if name.startswith(("service/", "issuer"))], progress)

    hubble = hubble_with_history(TODAY.cluster) | {"history-hours": "100000"}
    return Restored.up(TODAY.cluster, nodes=len(NODES), secure=has_tls, can_mesh=has_tls, hubble=hubble)


def record(release: str) -> None:
    """Write the archive of a release from this tree."""
    cluster = TODAY.start_cluster()
    try:
        scenario = Scenario(TODAY, cluster)
        scenario.store_objects()
        scenario.back_up()
        processes.terminate(map(cluster.process, (*AGENTS, "service/hubble-1")))
        directory = cluster.layout.directory
        (directory / "inventory.json").write_text(
            json.dumps({"time": scenario.stored_at, "inventory": scenario.before})
        )
        subprocess.run(["tar", "-cJf", ARCHIVES / f"{release}.tar.xz", "-C", directory, *KEPT], check=True)
    finally:
        cluster.down()


if __name__ == "__main__":
    record(sys.argv[1])
