"""``cilia policy generate``: generates least-privilege policies from recorded flows."""

import argparse
from dataclasses import replace

from cilia.cli.commands.arguments import Parsers, add_output, command, parse_count
from cilia.cli.commands.output import inform
from cilia.cli.commands.policy.generate_hosts import add_node_options, generate_host_policy
from cilia.cli.commands.policy.recorded import RecordedInput, add_flow_options, with_recorded
from cilia.client.formatting import count
from cilia.contracts.labels import BadLabel, parse_labels
from cilia.model.policy.observed.flows import with_names
from cilia.model.policy.observed.lookups import DnsRules
from cilia.model.policy.observed.proof import Proof, Proposal, generate
from cilia.model.policy.observed.proposal import WorkloadFilter
from cilia.runtime.errors import BadInput
from cilia.runtime.text.yaml_writer import write_yaml


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands,
        "generate",
        with_recorded(run),
        "generate policies that allow only the flows recorded as allowed",
        "  cilia policy generate --from-flows --namespace shop > shop.yaml\n"
        "  cilia policy generate --from-flows --workload shop/db --since 7d\n"
        "  cilia policy generate --from-flows --node node1 --trust 192.0.2.0/24 --public 443/TCP\n"
        "  # without a cluster:\n  cilia policy generate --from-flows --labels app=web --flows flows.json\n\n"
        "exit codes: 0 success, 1 a recorded flow is denied or extra traffic is allowed, 2 invalid input\n",
    )
    parser.add_argument(
        "--from-flows", action="store_true", required=True, help="generate the policies from recorded flows"
    )
    parser.add_argument("-n", "--namespace", default="", help="only for the workloads of this namespace")
    parser.add_argument(
        "--workload", default="", metavar="NAMESPACE/NAME", help="generate policies only for this workload"
    )
    parser.add_argument(
        "-l", "--labels", default="", metavar="KEY=VALUE,...", help="only for workloads with these labels"
    )
    parser.add_argument(
        "--most-addresses",
        type=parse_count,
        default=16,
        help=(
            "maximum number of external prefixes in a rule; "
            "a rule that needs more allows the entity 'world' instead (default %(default)s)"
        ),
    )
    parser.add_argument(
        "--dns",
        choices=[*map(str, DnsRules)],
        default=DnsRules.RECORDED.value,
        help="which DNS queries the generated rules allow; 'none' generates no DNS rule and no toFQDNs "
        "(default %(default)s)",
    )
    parser.add_argument(
        "--http",
        choices=("recorded", "none"),
        default="recorded",
        help="'recorded' allows only the recorded HTTP requests and TLS server names; "
        "'none' generates port rules only (default %(default)s)",
    )
    add_node_options(parser)
    add_flow_options(parser, policies=False)
    add_output(parser, Proposal)


def run(arguments: argparse.Namespace, recorded: RecordedInput) -> int:
    """Generate policies, verify them against the recorded flows, and print both."""
    try:
        labels = parse_labels(filter(None, arguments.labels.split(",")))
    except BadLabel as error:
        raise BadInput("--labels", str(error)) from error
    wanted = WorkloadFilter(arguments.namespace, arguments.workload, labels)
    if arguments.http == "none":
        recorded = replace(recorded, flows=[flow for flow in recorded.flows if not flow.request])
    proposal = generate_host_policy(arguments, recorded) or generate(
        recorded.observed,
        wanted,
        max_prefixes=arguments.most_addresses,
        home=recorded.options.home,
        dns=DnsRules(arguments.dns),
    )
    if not proposal.policies:
        raise BadInput("policy generate", "no allowed flow was recorded for a matching workload")
    if arguments.output.is_data and arguments.output.form != "yaml":  # -o yaml prints only the policies
        arguments.output.data(proposal)
    else:
        print(write_yaml(*proposal.policies), end="")
    _print_proof(proposal.proof)
    for each in proposal.notes:
        inform(each)
    if any("toFQDNs" in rule for policy in proposal.policies for rule in policy["spec"]["egress"]):
        inform(
            "apply these policies in audit mode first. "
            "Their toFQDNs rules allow only addresses from DNS lookups that a DNS rule has inspected. "
            "A pod that had no DNS rule before loses its connections until it repeats its lookups"
        )
    return int(not proposal.proof.is_exact)


def _print_proof(proof: Proof) -> None:
    inform(
        f"verified by the policy engine: the policies still allow {count(proof.kept, 'recorded flow')} "
        f"(ingress and egress count separately), and deny {count(proof.refused, 'other tested flow')}"
    )
    for title, flows in (("NOT KEPT", proof.lost), ("OPENED", proof.opened)):
        for flow in flows:
            destination = with_names(flow.destination, flow.destination_names, flow.query, flow.request)
            inform(f"{title}: {flow.source} -> {destination} {flow.port} ({flow.side})")
    if proof.opened_count > len(proof.opened):
        inform(f"and {proof.opened_count - len(proof.opened)} more flows that the policies would also allow")
