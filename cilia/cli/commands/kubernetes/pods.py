"""Finds the pods of Cilia's components, and reads their settings."""

from typing import Final

from msgspec import field

from cilia.cli.commands.kubernetes.objects import ApiStruct, Items
from cilia.cli.commands.kubernetes.programs import ProgramFailed, Programs
from cilia.cli.commands.output import warn

ALL_COMPONENTS: Final = "--selector=app.kubernetes.io/name=cilia"
COMPONENT_LABEL: Final = "app.kubernetes.io/component"


class _Metadata(ApiStruct, frozen=True):
    name: str
    deletion_timestamp: str = ""


class _EnvVar(ApiStruct, frozen=True):
    name: str
    value: str = ""


class _Port(ApiStruct, frozen=True):
    container_port: int
    name: str = ""


class _HttpGet(ApiStruct, frozen=True):
    port: int | str
    path: str = "/"
    host: str = ""


class _Probe(ApiStruct, frozen=True):
    http_get: _HttpGet | None = None


class _Container(ApiStruct, frozen=True):
    name: str = ""
    ports: tuple[_Port, ...] = ()
    readiness_probe: _Probe = _Probe()
    env: tuple[_EnvVar, ...] = ()


class _Spec(ApiStruct, frozen=True):
    containers: tuple[_Container, ...]
    node_name: str = ""


class _Condition(ApiStruct, frozen=True):
    type: str
    status: str
    message: str = ""


class _Reason(ApiStruct, frozen=True):
    reason: str = ""
    message: str = ""


class _ContainerState(ApiStruct, frozen=True):
    waiting: _Reason | None = None
    terminated: _Reason | None = None


class _ContainerStatus(ApiStruct, frozen=True):
    name: str
    started: bool = False
    ready: bool = False
    state: _ContainerState = _ContainerState()
    last_state: _ContainerState = _ContainerState()


class _Status(ApiStruct, frozen=True):
    conditions: tuple[_Condition, ...] = ()
    address: str = field(default="", name="podIP")
    init_container_statuses: tuple[_ContainerStatus, ...] = ()
    container_statuses: tuple[_ContainerStatus, ...] = ()


class Pod(ApiStruct, frozen=True):
    """A Pod."""

    metadata: _Metadata
    spec: _Spec
    status: _Status = _Status()

    @property
    def is_ready(self) -> bool:
        """Whether the pod is ready and is not being deleted."""
        is_ready = any((each.type, each.status) == ("Ready", "True") for each in self.status.conditions)
        return is_ready and not self.metadata.deletion_timestamp

    def runs(self, container: str) -> bool:
        """Return True if the container runs, ready or not, and the pod is not being deleted."""
        statuses = (*self.status.init_container_statuses, *self.status.container_statuses)
        return (
            any(each.name == container and each.started for each in statuses) and not self.metadata.deletion_timestamp
        )

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables of all its containers, in which ``$$`` is an escaped ``$``."""
        variables = (each for container in self.spec.containers for each in container.env)
        return {each.name: each.value.replace("$$", "$") for each in variables}

    def environment_of(self, component: str) -> dict[str, str]:
        """Return the variables that apply to one component, named as in a pod of its own."""
        prefix, shared = f"CILIA_{component.upper()}__", self.environment
        return shared | {name.replace(prefix, "CILIA_"): shared[name] for name in shared if name.startswith(prefix)}


def selector_of(component: str) -> str:
    """Return kubectl's option that selects a component's objects."""
    return f"{ALL_COMPONENTS},{COMPONENT_LABEL}={component}"


def find_pods(programs: Programs, component: str) -> tuple[Pod, ...]:
    """Return all pods of a component."""
    return programs.get(Items[Pod], "pods", selector_of(component)).items


def control_plane_pods(programs: Programs, component: str) -> list[Pod]:
    """Return the pods of ``cilia-control-plane`` that run a component."""
    pods = find_pods(programs, "control-plane")
    return [pod for pod in pods if component in pod.environment.get("CILIA_COMPONENTS", "").split(",")]


def accepts_exec(programs: Programs, pod: Pod, container: str) -> bool:
    """Return True if a command runs in the container. A dead node's pods still look running."""
    try:
        programs.with_timeout().kubectl("exec", pod.metadata.name, f"--container={container}", "--", "sh", "-c", ":")
    except ProgramFailed as error:
        warn(f"skipping pod {pod.metadata.name}: {error}")
        return False
    return True


def ready_pods(programs: Programs, component: str) -> list[Pod]:
    """Return the ready pods of a component."""
    return [pod for pod in find_pods(programs, component) if pod.is_ready]
