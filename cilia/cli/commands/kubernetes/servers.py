"""Reads which servers an installation has at present."""

from typing import Final

import msgspec

from cilia.cli.commands.kubernetes.objects import ConfigMap
from cilia.cli.commands.kubernetes.programs import Programs
from cilia.contracts.installation import SECRET_LABELS
from cilia.contracts.servers import SERVERS_CONFIG_MAP, SERVERS_FILE, Servers
from cilia.runtime.errors import Unavailable

ISSUED_OBJECTS: Final = "--selector=" + ",".join(f"{key}={value}" for key, value in SECRET_LABELS.items())
"""Selects the objects that the managers create, which are not part of the Helm release."""


def read_servers(programs: Programs) -> Servers | None:
    """Return the manager's list; None before a manager has run.

    Raises:
        Unavailable: The list is damaged.
    """
    found = programs.find(ConfigMap, f"configmap/{SERVERS_CONFIG_MAP}")
    if found is None or SERVERS_FILE not in found.data:
        return None
    try:
        return msgspec.json.decode(found.data[SERVERS_FILE], type=Servers)
    except msgspec.DecodeError as error:
        reason = f"the ConfigMap {SERVERS_CONFIG_MAP} has an invalid {SERVERS_FILE}: {error}"
        raise Unavailable("Cilia in Kubernetes", reason) from error
