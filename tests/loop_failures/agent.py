"""Runs an agent whose loops fail on request. The arguments are a directory and the agent's command.

The agent writes the file ``loops/NAME`` for each loop, with the word ``core`` or ``alone``. A loop
fails once if the file ``once`` has its name, and at every start while the file ``always`` has it.
"""

import asyncio
import sys
from functools import partial
from pathlib import Path

from services.agent import __main__ as agent
from services.agent.base import feature, restarts
from services.agent.base.subsystem import merge_loops

POLL_SECONDS = 0.1
RUNNING_SECONDS = 0.3
"""A loop that fails at every start first runs for this time, so that it fails in its work."""


class PlantedError(Exception):
    pass


class Planter:
    def __init__(self, directory):
        self.directory, self.running, self.watch = directory, {}, None

    def merge(self, subsystems, *, is_feature):
        subsystems = [*subsystems]
        independent = merge_loops(each for each in subsystems if each.has_independent_loops)
        loops = merge_loops(subsystems)
        for name in loops:
            if not name.startswith("feature "):
                (self.directory / "loops" / name).write_text("alone" if is_feature or name in independent else "core")
                loops[name] = partial(self.run, name, loops[name])
        return loops

    async def run(self, name, loop):
        self.watch = self.watch or asyncio.create_task(self.watch_files())
        try:
            async with asyncio.timeout(None) as self.running[name]:
                await loop()
        except TimeoutError:
            if not self.running[name].expired():
                raise
            if (once := self.directory / "once").read_text() == name:
                once.write_text("")
            raise PlantedError(name) from None
        finally:
            del self.running[name]

    async def watch_files(self):
        while True:
            await asyncio.sleep(POLL_SECONDS)
            for path in (self.directory / "once", self.directory / "always"):
                if (timeout := self.running.get(path.read_text())) and timeout.when() is None:
                    timeout.reschedule(asyncio.get_running_loop().time() + RUNNING_SECONDS)


def main():
    planter = Planter(Path(sys.argv[1]))
    agent.merge_loops = partial(planter.merge, is_feature=False)
    feature.merge_loops = partial(planter.merge, is_feature=True)
    # Hundreds of failures follow each other, and the run ends with a healthy status.
    restarts.DELAYS_SECONDS, restarts.WARNING_SECONDS = (0.0, 1.0), restarts.RECOVERY_SECONDS
    sys.argv = ["cilia-agent", *sys.argv[sys.argv.index("services.agent") + 1 :]]
    agent.main()


if __name__ == "__main__":
    main()
