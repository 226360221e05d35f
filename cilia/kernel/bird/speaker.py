"""Starts BIRD in the directory that it shares with the node's agent."""

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from cilia.runtime.errors import Failure

DEFAULT_DIRECTORY: Final = Path("/var/lib/cilia/bgp")
CONFIG_FILE: Final = "bird.conf"
CONTROL_SOCKET: Final = "bird.ctl"
BASE_CONFIG: Final = """\
# Written by Cilia, which overwrites any change.
log stderr { info, remote, warning, error, auth, fatal, bug };
router id 0.0.0.1; # each session has its own
timeformat protocol "%s";
protocol device { }
"""


def exec_bird(directory: Path) -> NoReturn:
    """Replace this process with BIRD. It has no sessions until the agent configures some.

    Raises:
        Failure: BIRD is not installed, or the directory cannot be written.
    """
    if os.geteuid():
        raise Failure("the BGP speaker needs root, because the agent's files belong to root")
    program = shutil.which("bird") or shutil.which("bird", path="/usr/sbin:/usr/local/sbin")
    if program is None:
        raise Failure("the BGP speaker needs BIRD 2; on Debian and Ubuntu, install the package bird2")
    try:
        os.umask(0o077)
        directory.mkdir(parents=True, exist_ok=True)
        os.chdir(directory)  # the agent may see the directory under another path
        with suppress(FileExistsError), Path(CONFIG_FILE).open("x") as file:
            file.write(BASE_CONFIG)
        # With -R, peers keep the routes of the previous process.
        os.execv(program, [program, "-f", "-R", "-c", CONFIG_FILE, "-s", CONTROL_SOCKET])
    except OSError as error:
        raise Failure(f"failed to start the BGP speaker in {directory}: {error}") from error
