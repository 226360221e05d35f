"""Parses and validates CNI requests: the plugin's environment and its network configuration.

Fields and checks are those of the CNI specification 1.1.0 and its conventions.
"""

import re
from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec
from msgspec import Raw, Struct, field

from services.agent.features.cni.errors import CniError, Code

VERSIONS: Final = ("0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0")
PLUGIN: Final = "cilia-cni"
ANNOTATIONS: Final = "io.kubernetes.cri.pod-annotations"
"""The capability through which containerd and CRI-O pass a pod's annotations."""
VALID_ATTACHMENTS: Final = "cni.dev/valid-attachments"
_ATTACHMENTS: Final = "cni.dev/attachments"
"""Other name of ``VALID_ATTACHMENTS``, from a mistake in the specification; libcni sends both."""
_SECTIONS: Final = frozenset({"args", "cni", "ipam", "prevResult", "runtimeConfig"})
"""Members whose own members are optional fields, unlike those of a map such as ``labels``."""
_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.\-]*")
_INTERFACE: Final = re.compile(r"[^/\s:]{1,15}")


HOOK: Final = "HOOK"
"""Value of CNI_COMMAND when the binary runs as an OCI hook (:mod:`~.hook`)."""


class Command(StrEnum):
    """Commands that reach an agent; the plugin answers ``VERSION`` and ``STATUS`` by itself."""

    ADD = "ADD"
    DEL = "DEL"
    CHECK = "CHECK"
    GC = "GC"


CONTAINER_COMMANDS: Final = frozenset({Command.ADD, Command.DEL, Command.CHECK})
"""Commands about the attachment of one container."""


class Label(Struct, frozen=True):
    """A label in the format of the CNI conventions."""

    key: str
    value: str


class ConventionalArguments(Struct, frozen=True):
    """The fields of ``args.cni`` that Cilia uses."""

    labels: tuple[Label, ...] = ()
    ips: tuple[str, ...] = ()
    mac: str = ""


class Arguments(Struct, frozen=True):
    """``args`` of a configuration."""

    cni: ConventionalArguments = ConventionalArguments()


class RuntimeConfig(Struct, frozen=True):
    """Per-container values that the runtime passes for the configured capabilities.

    Go encodes an absent value as null.
    """

    annotations: dict[str, str] | None = field(name=ANNOTATIONS, default=None)
    ips: tuple[str, ...] | None = None
    mac: str = ""
    bandwidth: dict[str, int] | None = None
    """See :class:`Network`. containerd capitalises the keys."""
    port_mappings: tuple[dict[str, int | str], ...] | None = field(name="portMappings", default=None)
    """Each has ``hostPort``, ``containerPort``, ``protocol`` and ``hostIP``, possibly
    capitalised.
    """
    aliases: dict[str, tuple[str, ...] | None] | tuple[str, ...] | None = None
    """DNS names. podman lists them by network; the CNI conventions have a plain list."""


class Ipam(Struct, frozen=True):
    """The ``ipam`` section. It is parsed only to reject it, because Cilia calls no IPAM plugin."""

    type: str = ""


class ValidAttachment(Struct, frozen=True):
    """An attachment that a runtime still has."""

    container: str = field(name="containerID")
    interface: str = field(name="ifname")


class Result(Struct, frozen=True, kw_only=True):
    """The ``prevResult`` of earlier plugins or of the whole chain. Items are passed on
    unchanged.
    """

    interfaces: tuple[Raw, ...] | None = None
    ips: tuple[Raw, ...] | None = None
    routes: tuple[Raw, ...] | None = None
    dns: Raw = Raw(b"{}")


class Network(Struct, frozen=True, kw_only=True, rename="camel"):
    """The section for Cilia's plugin in a network configuration."""

    cni_version: str = "0.1.0"
    name: str = ""
    type: str = ""
    namespace: str = "default"
    """Namespace of pods for which the runtime specifies none."""
    labels: dict[str, str] = {}
    """Labels of all pods on the network. A container cannot override them."""
    namespace_labels: dict[str, str] = {}
    """Labels of the pods' namespace. They are trusted, because a container cannot set them."""
    bandwidth: dict[str, int] = {}
    """Default ``ingressRate`` and ``egressRate`` of each pod, in bits per second.

    Burst sizes are ignored, because Cilia chooses them.
    """
    dns: Raw = Raw(b"{}")
    ipam: Ipam = Ipam()
    args: Arguments = Arguments()
    runtime_config: RuntimeConfig = RuntimeConfig()
    prev_result: Result | None = None
    valid_attachments: tuple[ValidAttachment, ...] | None = field(name=VALID_ATTACHMENTS, default=None)
    attachments: tuple[ValidAttachment, ...] | None = field(name=_ATTACHMENTS, default=None)


class Request(NamedTuple):
    """A validated CNI request."""

    command: Command
    network: Network
    container: str = ""
    interface: str = ""
    netns: str = ""
    arguments: Mapping[str, str] = {}
    """Pairs of ``CNI_ARGS``."""

    @property
    def attachment(self) -> str:
        """The key of the request's endpoint: ``network/container/interface``."""
        return f"{self.network.name}/{self.container}/{self.interface}"


_decoder: Final = msgspec.json.Decoder(Network)


def read_request(environment: Mapping[str, str], configuration: bytes) -> Request:
    """Parse and validate a CNI request.

    Raises:
        CniError: The request is invalid. The message names the field or variable and its value.
    """
    command = _read_command(environment.get("CNI_COMMAND", ""))
    network = read_network(configuration)
    if command not in CONTAINER_COMMANDS:
        return Request(command, network)
    container, interface = environment.get("CNI_CONTAINERID", ""), environment.get("CNI_IFNAME", "")
    netns = environment.get("CNI_NETNS", "")
    if not _NAME.fullmatch(container):
        raise _bad_variable("CNI_CONTAINERID", container, "expected letters, digits, '_', '.' and '-'")
    if not _INTERFACE.fullmatch(interface) or interface in (".", "..", "lo"):
        raise _bad_variable("CNI_IFNAME", interface, "expected 1 to 15 characters without '/', ':' or spaces")
    if not netns and command is not Command.DEL:
        raise _bad_variable("CNI_NETNS", netns, "expected the path of a network namespace")
    arguments = {} if command is Command.DEL else dict(_read_pairs(environment.get("CNI_ARGS", "")))
    return Request(command, network, container, interface, netns, arguments)


def read_network(configuration: bytes) -> Network:
    """Parse and validate a network configuration.

    Raises:
        CniError: It is malformed, or uses an unsupported feature.
    """
    try:
        network = _decoder.decode(without_nulls(configuration))
    except msgspec.ValidationError as error:
        raise CniError(
            Code.INVALID_CONFIGURATION, "a field of the network configuration has the wrong type", str(error)
        ) from error
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CniError(Code.DECODING_FAILURE, "the network configuration is not valid JSON", str(error)) from error
    if network.cni_version not in VERSIONS:
        message = f"cniVersion {network.cni_version!r} is not supported"
        raise CniError(Code.INCOMPATIBLE_VERSION, message, f"supported versions: {', '.join(VERSIONS)}")
    if not _NAME.fullmatch(network.name):
        message = f"name {network.name!r}: a network name may contain only letters, digits, '_', '.' and '-'"
        raise CniError(Code.INVALID_CONFIGURATION, message)
    if network.ipam.type:
        message = f"ipam.type {network.ipam.type!r}: addresses come from the cluster's pools; remove 'ipam'"
        raise CniError(Code.UNSUPPORTED_FIELD, message)
    return network


def without_nulls(text: bytes) -> bytes:
    """Return a JSON object without the fields that are null, which Go writes for a nil value.

    A null list of attachments becomes an empty list: CRI-O sends it when it has no pod. Text that
    is not an object is returned unchanged.

    Raises:
        msgspec.DecodeError, UnicodeDecodeError: The object is not valid JSON.
    """
    if not text.lstrip().startswith(b"{"):
        return text
    kept = {}
    for name, value in msgspec.json.decode(text, type=dict[str, Raw]).items():
        if bytes(value) != b"null":
            kept[name] = Raw(without_nulls(bytes(value))) if name in _SECTIONS else value
        elif name in (VALID_ATTACHMENTS, _ATTACHMENTS):
            kept[name] = Raw(b"[]")
    return msgspec.json.encode(kept)


def _read_command(text: str) -> Command:
    try:
        return Command(text)
    except ValueError:
        raise _bad_variable("CNI_COMMAND", text, f"expected one of {', '.join(Command)}") from None


def _read_pairs(text: str) -> Iterable[tuple[str, str]]:
    for pair in filter(None, text.split(";")):
        key, equals, value = pair.partition("=")
        if not equals or not key:
            raise _bad_variable("CNI_ARGS", pair, "expected KEY=VALUE pairs separated by ';'")
        yield key, value


def _bad_variable(name: str, value: str, right: str) -> CniError:
    return CniError(Code.INVALID_ENVIRONMENT, f"{name} {value!r}: {right}" if value else f"{name} is missing: {right}")
