"""Base class for loading the optional BPF programs (XDP and socket hooks), which share the main
data plane's maps.

A node works without these programs. A failure to attach them is therefore only shown in the agent's
status, and retried periodically. All calls block and must run in the worker thread that configures
network devices.
"""

import logging
from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.links import Link, LinkInfo
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.config import Config
from services.agent.base.datapath.loader.attachments import drop_links
from services.agent.base.datapath.loader.devices import NodeDevices

log = logging.getLogger(__name__)


class AuxiliaryBpfObject(ABC):
    """An auxiliary BPF object that is loaded on demand and attached with pinned links."""

    NAME: ClassVar[LoopName]
    DIRECTORY: ClassVar[str]
    LOSS: ClassVar[str]
    """The consequence of a failure to attach, as shown to users."""

    def __init__(self, config: Config, devices: NodeDevices) -> None:
        self._config, self._devices = config, devices
        self._pins = Path(config.pin_directory) / self.DIRECTORY
        self._objects: LoadedObject | None = None
        self._links: dict[str, LinkInfo] = {}
        self._obstacle = ""

    @property
    @abstractmethod
    def is_wanted(self) -> bool:
        """Whether the programs should be attached."""

    @abstractmethod
    def _load(self) -> LoadedObject:
        """Load the object."""

    @abstractmethod
    def _attach(self, objects: LoadedObject) -> str:
        """Attach the programs. Return why some could not be attached, or an empty string."""

    @property
    def maps(self) -> Mapping[str, Descriptor]:
        """Maps of the object, if it is loaded."""
        return self._objects.maps if self._objects else {}

    def install(self, config: Config) -> None:
        """Reload and attach the programs with these settings, or detach them if disabled."""
        self._config = config
        self.close()
        if self.is_wanted:
            self.repair()
        else:
            self.detach()

    def set_devices(self, devices: NodeDevices, *, reloads: bool) -> None:
        """Follow a change of the host's devices; ``reloads``: the programs' variables changed."""
        self._devices, self._links = devices, {}
        if reloads:
            self.close()
        self.repair()

    def repair(self) -> list[str]:
        """Attach missing programs, and describe the external changes that were found."""
        if not self.is_wanted:
            return []
        found = self._read_links()
        faults = [f"{pin} was detached or replaced" for pin, link in self._links.items() if found.get(pin) != link]
        try:
            self._pins.mkdir(exist_ok=True)
            self._objects = self._objects or self._load()
            obstacle = self._attach(self._objects)
        except (DatapathError, OSError) as error:
            obstacle = str(error)
        if obstacle and _first_line(obstacle) != self._obstacle:
            log.warning("%s: %s", self.LOSS, obstacle)
        self._obstacle, self._links = _first_line(obstacle), self._read_links()
        return faults

    def detach(self) -> None:
        """Detach the programs."""
        drop_links(self._pins)
        self._links = {}

    def status(self) -> LoopStatus:
        """Return the number of links, and any failure to attach."""
        obstacle = self._obstacle
        return LoopStatus(self.NAME, len(self._links), int(bool(obstacle)), 0, obstacle and f"{self.LOSS}: {obstacle}")

    def close(self) -> None:
        """Close the object. Its programs stay attached."""
        if self._objects:
            self._objects.close()
        self._objects = None

    def _read_links(self) -> dict[str, LinkInfo]:
        found = {}
        for pin in self._pins.glob("*"):
            with Link.open_pinned(pin) as link:
                found[pin.name] = link.info()
        return found


def _first_line(text: str) -> str:
    return text.partition("\n")[0]
