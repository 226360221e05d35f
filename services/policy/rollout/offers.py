"""Stores the host versions that agents offer back after etcd has lost them."""

import asyncio

from msgspec import json

from cilia.contracts.host_policy import HostVersionOffered, OfferHostVersion, digest_of, may_have_number
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.language.parse import CCNP, CIDR_GROUP
from cilia.model.policy.stored.policies import prefixes_of
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Txn, absent, put
from services.policy.hosts.records import Version
from services.policy.resolution.informer import PolicyInformer


async def store_offer(informer: PolicyInformer, offer: OfferHostVersion) -> HostVersionOffered:
    """Store what etcd lacks of an offer. This also works during a recovery.

    The report is written with the version, because the leader deletes versions without a node.

    Raises:
        Refused: The content does not belong to the version's number, or other content has it.
    """
    keys, version, writes = informer.keys.hosts, Version(offer.parts, offer.audit), dict[str, object]()
    if offer.version not in (offer.report.confirmed, offer.report.wanted):
        raise _invalid("version", offer.version, "is not in the node's report")
    if not (version.policies and may_have_number(version.digest, offer.version)):
        raise _invalid("version", offer.version, "is not the number of the offered content")
    if row := offer.document:
        digest = digest_of(row)
        if row.kind not in (CCNP, CIDR_GROUP) or all(each.digest != digest for each in version.parts):
            raise _invalid("document", row.name, "is not a part of the version")
        if digest not in informer.hosts.stored.documents:
            writes[keys.documents + digest] = await asyncio.to_thread(_rebuild, row)
    stored, version_key = informer.hosts.stored, f"{keys.versions}{offer.version}"
    if stored.versions.get(offer.version, version) != version:
        text = f"version {offer.version} is already stored with other content"
        raise Refused(Problem(ProblemCode.CONFLICT, text, "version", str(offer.version)))
    if writes or offer.node not in stored.users.get(offer.version, ()) or offer.version not in stored.versions:
        writes[keys.reports + offer.node] = offer.report
        if offer.version not in stored.versions:
            writes[version_key] = version
        puts = (put(key, json.encode(value)) for key, value in writes.items())
        conditions, head = () if version_key in stored.values else (absent(version_key),), put(keys.head, b"")
        outcome = await informer.etcd.txn(Txn(conditions, (*puts, head), (head,)))
        await informer.reach_hosts(outcome.revision)
        if not outcome.succeeded:  # the cache now has the version that was stored first
            return await store_offer(informer, offer)
    documents = informer.hosts.stored.documents
    return HostVersionOffered(next((each for each in version.parts if each.digest not in documents), None))


def _rebuild(row: PolicyObject) -> PolicyObject:
    """Return a document without the agent's word for anything that its digest does not cover."""
    fields = row.kind, "", row.name, row.document
    return PolicyObject(*fields, prefixes=prefixes_of(load_policy(PolicyObject(*fields)).policy))


def _invalid(field: str, value: object, reason: str) -> Refused:
    return Refused(Problem(ProblemCode.INVALID, f"{field} {value} {reason}", field, str(value)))
