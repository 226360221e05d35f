"""Converts between stored policies and the parts of a host version."""

from collections.abc import Iterable
from typing import Final

from cilia.contracts.host_policy import CONFIRM, VersionPart
from cilia.contracts.tables import PolicyObject
from cilia.manifests.documents import Value
from cilia.manifests.objects import write_json
from cilia.model.policy.engine.hosts import inline_groups
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.language.enforcement import AUDIT
from cilia.model.policy.language.hosts import AUTOMATIC
from cilia.model.policy.language.left_out import LEFT_OUT, ORIGINAL_NAME, read_annotation
from cilia.model.policy.language.parse import CCNP, ParsedPolicy
from cilia.model.policy.stored.policies import prefixes_of
from cilia.model.policy.stored.recovery import decode_document, lenient_mapping, load_policy

_COMMENTS: Final = ("description", "labels", "log")


def read_version(parts: Iterable[VersionPart]) -> tuple[Policy, ...]:
    """Return a version's policies, with the host specs as their ``specs``."""
    loaded = [(load_policy(each.row).policy, each.specs) for each in parts]
    groups = [policy.group for policy, _ in loaded if policy.group is not None]
    return tuple(inline_groups(select_specs(policy, specs), groups) for policy, specs in loaded if specs)


def select_specs(policy: Policy, indexes: tuple[int, ...]) -> Policy:
    """Return a policy whose ``specs`` are some of the host specs of another."""
    return Policy(policy.key, tuple(spec for index, spec in enumerate(policy.host_specs) if index in indexes))


def is_manual(document: str) -> bool:
    """Return True if a policy's annotation asks a user to confirm its changes."""
    return read_annotation(document, CONFIRM) not in ("", AUTOMATIC)


def freeze_part(parsed: ParsedPolicy, indexes: tuple[int, ...] = ()) -> VersionPart:
    """Return some host specs of a policy, or a CIDR group, without all that decides no verdict.

    A new description, selector or spec for pods therefore starts no probation. The request for
    manual confirmation stays, because it must outlast the policy's deletion.
    """
    policy, document = parsed.policy, parsed.document
    if not parsed.problem:
        policy = select_specs(policy, indexes) if indexes else Policy(policy.key, (), group=policy.group)
        document, indexes = _reduce(parsed, indexes), tuple(range(len(indexes)))
    return VersionPart(PolicyObject(parsed.kind, "", parsed.name, document, prefixes=prefixes_of(policy)), indexes)


def _reduce(parsed: ParsedPolicy, indexes: tuple[int, ...]) -> str:
    body = lenient_mapping(decode_document(parsed.document))
    metadata, annotations = lenient_mapping(body, "metadata"), lenient_mapping(body, "metadata", "annotations")
    of_policy = (AUDIT, CONFIRM) if is_manual(parsed.document) else (AUDIT,)
    kept = of_policy if parsed.kind == CCNP else (LEFT_OUT, ORIGINAL_NAME)
    metadata["annotations"] = {key: annotations[key] for key in kept if key in annotations}
    if parsed.kind == CCNP:
        metadata.pop("labels", None)
        first, others = body.pop("spec", None), body.pop("specs", None)
        specs = map(lenient_mapping, (first, *(others if isinstance(others, list) else ())))
        for_nodes, listed = [each for each in specs if each.get("nodeSelector") is not None], list[Value]()
        for spec in map(for_nodes.__getitem__, indexes):
            rules = {key: value for key, value in spec.items() if key not in _COMMENTS} | {"nodeSelector": {}}
            if spec is first:
                body["spec"] = rules
            else:
                listed.append(rules)
                body["specs"] = listed
    return write_json(body)
