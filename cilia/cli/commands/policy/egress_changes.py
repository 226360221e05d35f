"""Shows in ``policy diff`` and in dry runs how egress gateway policies change recorded flows."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from cilia.cli.commands.grammar import OBJECT_KINDS
from cilia.cli.commands.observe.record import fetch_flows, find_pods_of
from cilia.cli.commands.output import Output, warn
from cilia.client.egress import FEATURE_OFF, read_egress_policies
from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.contracts.egress import EGRESS_NODES, EgressPolicy, EgressPolicySpec
from cilia.contracts.flows import RECORDER_FLOWS, ListFlows, RecordedFlow
from cilia.contracts.names import workload_of
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.manifests.documents import Field
from cilia.model.balancing.parse import parse_object, parse_objects
from cilia.model.policy.language.manifests import Manifests, PolicyManifests
from cilia.model.policy.language.parse import ParsedPolicy
from cilia.model.policy.observed.egress import EgressState, Pod, SourceChange, compare_sources
from cilia.model.policy.observed.flows import merge_flows, with_names
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.text.lists import join_few

_SUBJECT: Final = "the recorded flows that the change affects"


class DiffManifests(Manifests[object]):
    """Network policies and egress gateway policies in files."""

    noun = "policy"
    kinds = (*PolicyManifests.kinds, EgressPolicySpec.kind)

    def parse(self, at: Field) -> tuple[str, object]:
        """Read a policy of either sort."""
        if at.mapping().require("kind").value != EgressPolicySpec.kind:
            return PolicyManifests(self.namespace).parse(at)
        spec = parse_object(at, self.namespace).spec
        return spec.key, spec

    def is_foreign(self, kind: str) -> bool:
        """Return True if a kind resembles no policy kind."""
        return PolicyManifests().is_foreign(kind)


def split_policies(objects: Mapping[str, object]) -> tuple[dict[str, ParsedPolicy], dict[str, EgressPolicy]]:
    """Return the network policies by key, and the egress gateway policies by name."""
    return (
        {key: each for key, each in objects.items() if isinstance(each, ParsedPolicy)},
        {each.policy.name: each.policy for each in objects.values() if isinstance(each, EgressPolicySpec)},
    )


def egress_name(text: str) -> str:
    """Return the name in ``cegp/NAME`` or in an egress gateway policy's key; else an empty text."""
    kind, _, name = text.partition("/")
    return name.removeprefix("/") if OBJECT_KINDS.get(kind.lower()) == EgressPolicySpec.kind else ""


async def fetch_egress(session: Session, flows: Sequence[RecordedFlow]) -> EgressState:
    """Read the policies, the nodes, and the pods of the flows that leave the cluster."""
    if (policies := await read_egress_policies(session)) is None:
        warn(f"the recorded flows change only as shown once the policies take effect: {FEATURE_OFF}")
        return EgressState()
    labels = {node: row.labels for node, row in (await session.read(EGRESS_NODES)).items()}
    pods: dict[tuple[tuple[str, ...], str], list[Pod]] = {}
    omitted: dict[tuple[tuple[str, ...], str], tuple[str, ...]] = {}
    for own, row in await find_pods_of(session, (each for each in flows if each.destination.address)):
        name = f"{row.namespace}/{row.name}"
        pods.setdefault((own, workload_of(name, row.owner)), []).append((name, labels.get(row.node)))
        omitted[own, name] = row.omitted_labels or ()
    nodes = [(node, labels[node.name]) for node in await session.nodes() if node.name in labels]
    return EgressState(policies, nodes, pods, omitted)


async def find_source_changes(session: Session, changes: Sequence[PolicyChange]) -> list[str]:
    """Return a warning about the flows that a dry run drops, and one about those that it moves."""
    own = [each for each in changes if egress_name(each.key) and each.action is not ChangeAction.UNCHANGED]
    page = await session.try_lookup(_SUBJECT, session.call(RECORDER_FLOWS, ListFlows(limit=1))) if own else None
    if page is None or not (page.flows or page.next):
        return []
    try:
        flows = await fetch_flows(session, ListFlows(), quietly=True)
        state = await fetch_egress(session, flows)
    except (Refused, Unavailable) as error:
        warn(f"failed to look up {_SUBJECT}: {error}")
        return []
    _, puts = split_policies({each.key: parse_objects(each.after)[0].spec for each in own if each.after})
    removes = [egress_name(each.key) for each in own if each.action is ChangeAction.DELETED]
    found = compare_sources(merge_flows(flows), state, puts.values(), removes)
    return [f"{text}; 'cilia policy diff' has the details" for text in summarise_source_changes(found)]


def summarise_source_changes(changes: Sequence[SourceChange]) -> Iterator[str]:
    """Yield a sentence about the flows that would be dropped, and one about the others."""
    for is_dropped, effect in (
        (True, "leave no egress gateway or address for"),
        (False, "alter the source address of"),
    ):
        if some := [each for each in changes if each.is_dropped is is_dropped]:
            names = join_few(f"{each.source} -> {each.destination} {each.port}/{each.protocol}" for each in some)
            yield f"the change would {effect} {count(len(some), 'recorded flow')}: {names}"


def print_source_changes(output: Output, changes: Sequence[SourceChange]) -> None:
    """Print the flows that would leave the cluster differently."""
    columns = ("source", "destination", "port", "count", "leaves from", "would leave from", "because of")
    output.table(columns, [*map(_row, changes)], empty="no recorded flow changes its source address", extra=("count",))


def _row(change: SourceChange) -> tuple[object, ...]:
    ends = change.source, with_names(change.destination, change.destination_names)
    effect = map(join_few, (change.old_sources, change.new_sources, change.policies))
    return *ends, f"{change.port}/{change.protocol}", change.count, *effect
