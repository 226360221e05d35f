"""Metrics about the replication of tables, such as nodes and endpoints, over NATS."""

from dataclasses import dataclass

from cilia.runtime.diagnostics.metrics import counter


@dataclass(slots=True)
class PublisherCounters:
    """Counts the messages that a table's publisher sent."""

    deltas: int = counter("table updates (deltas) published")
    delta_batches: int = counter("published messages that combine the updates of several table shards")
    batches: int = counter("batches of table updates (deltas) published")
    beacons: int = counter("table heartbeats (beacons) published")
    beacon_bytes: int = counter("bytes of table heartbeats (beacons) published, which every subscriber receives")
    answers: int = counter("snapshot requests answered")
    answer_bytes: int = counter("bytes of responses to snapshot requests")
    failures: int = counter("messages that did not reach the bus")


@dataclass(slots=True)
class SubscriberCounters:
    """Messages of a table that a subscriber received, requested or missed."""

    deltas: int = counter("table updates (deltas) received")
    changes: int = counter("received changes of table partitions (shards) that were passed on for processing")
    requests: int = counter("table snapshots requested")
    rows: int = counter("rows received in snapshots")
    useless_answers: int = counter("snapshot requests that failed, or returned outdated or incomplete data")
    dropped: int = counter("messages dropped because the subscriber lagged")
    assembly_timeouts: int = counter(
        "transactions whose table updates did not all arrive in time to be delivered together"
    )
