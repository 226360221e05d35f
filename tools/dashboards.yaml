# `python -m tools.dashboards` generates deploy/grafana from this file. In a query, AGENT matches
# the agents that the viewer has selected, and [] is Grafana's rate interval. No panel draws a line
# per node, because a cluster may have 5,000 nodes.
cilia-cluster:
  title: Cilia / Cluster
  rows:
    At a glance:
      - {title: Nodes, type: stat, queries: {nodes: max(cilium_nodes_all_num)}}
      - {title: Nodes without a heartbeat, type: stat, alarming: 1, queries: {nodes: max(cilia_nodes_stale)}}
      - {title: Identities, type: stat, queries: {identities: max(cilium_identity)}}
      - {title: Policies, type: stat, queries: {policies: max(cilium_policy)}}
      - {title: Nodes without the newest policy, type: stat, alarming: 1, queries: {nodes: min(cilia_policy_stragglers)}}
      - {title: Operator warnings, type: stat, alarming: 1, queries: {warnings: max(cilia_findings)}}
    Policy:
      - title: Time from a policy change to its enforcement
        description: Dots are exemplars, which lead to the trace of the change.
        unit: s
        queries:
          median: histogram_quantile(0.5, sum by (le) (rate(cilia_policy_propagation_seconds_bucket[])))
          99 %: histogram_quantile(0.99, sum by (le) (rate(cilia_policy_propagation_seconds_bucket[])))
      - title: Time to apply a policy change in the agent
        unit: s
        queries:
          median: histogram_quantile(0.5, sum by (le) (rate(cilium_policy_implementation_delay_bucket{AGENT}[])))
          99 %: histogram_quantile(0.99, sum by (le) (rate(cilium_policy_implementation_delay_bucket{AGENT}[])))
      - title: Endpoints
        queries:
          "{{endpoint_state}}": sum by (endpoint_state) (cilium_endpoint_state{AGENT})
    Services:
      - title: Services and backends
        queries:
          services: max(cilia_services)
          without a LoadBalancer address: max(cilia_services_pending)
          backends: max(cilia_service_backends)
      - title: Usage of the fullest Service map
        unit: percentunit
        queries:
          upper estimate: max(cilia_service_map_share)
    Data plane:
      - title: Forwarded bytes
        unit: Bps
        queries:
          "{{hook}}": sum by (hook) (rate(cilium_forward_bytes_total{AGENT}[]))
      - title: Dropped packets
        unit: pps
        queries:
          "{{reason}}": sum by (reason) (rate(cilium_drop_count_total{AGENT}[]))
      - title: BPF map usage (highest of all nodes)
        unit: percentunit
        queries:
          "{{map_name}}": max by (map_name) (cilium_bpf_map_pressure{AGENT})
    Encryption:
      - title: Encryption phase
        description: 0 is off, 5 encrypts pod traffic, and 8 also encrypts node-to-node traffic.
        queries:
          lowest: min(cilia_encryption_phase{AGENT})
          highest: max(cilia_encryption_phase{AGENT})
      - title: Nodes with encryption problems
        queries:
          holding up a change: max(cilia_encryption_stragglers)
          failing: sum(cilia_encryption_failing{AGENT})
      - title: Age of the keys
        unit: s
        queries:
          age: max(cilia_encryption_key_age_seconds)
    Health:
      - title: Node pairs by probe result
        queries:
          "{{status}}": sum by (status) (cilium_node_health_connectivity_status{AGENT})
      - title: Unreachable nodes, by probing node
        queries:
          "{{instance}}": topk(5, sum by (instance) (cilium_node_health_connectivity_status{AGENT, status="unreachable"}))
      - title: Health probes
        unit: cps
        queries:
          answered: sum(rate(cilia_health_probes_answered_total{AGENT}[]))
          unanswered: sum(rate(cilia_health_probes_unanswered_total{AGENT}[]))
    Processes:
      - title: CPU usage (highest per component)
        unit: percentunit
        queries:
          "{{job}}": max by (job) (rate(cilium_process_cpu_seconds_total[]))
      - title: Memory usage (highest per component)
        unit: bytes
        queries:
          "{{job}}": max by (job) (cilium_process_resident_memory_bytes)
      - title: Agent disconnects, lost messages and repairs
        unit: cps
        queries:
          NATS disconnects: sum(rate(cilia_bus_disconnects_total{AGENT}[]))
          messages dropped: sum(rate(cilia_table_dropped_total{AGENT}[]))
          repairs of kernel state: sum(rate(cilia_drift_foreign_total{AGENT}[]))

cilia-flows:
  title: Cilia / Flows
  rows:
    Flows:
      - title: Events by verdict
        unit: cps
        queries:
          "{{verdict}}": sum by (verdict) (rate(hubble_flows_processed_total{AGENT}[]))
      - title: Policy verdicts
        unit: cps
        queries:
          "{{direction}} {{action}}": sum by (direction, action) (rate(hubble_policy_verdicts_total{AGENT}[]))
      - title: TCP flags
        unit: cps
        queries:
          "{{flag}}": sum by (flag) (rate(hubble_tcp_flags_total{AGENT}[]))
    Destinations:
      - title: Top ports
        unit: cps
        queries:
          "{{port}}/{{protocol}}":
            topk(10, sum by (port, protocol) (rate(hubble_port_distribution_total{AGENT, port!="0"}[])))
      - title: Flows to the world
        unit: cps
        queries:
          "{{protocol}} {{verdict}}": sum by (protocol, verdict) (rate(hubble_flows_to_world_total{AGENT}[]))
      - title: ICMP messages
        unit: cps
        queries:
          "{{family}} {{type}}": sum by (family, type) (rate(hubble_icmp_total{AGENT}[]))
    Drops:
      - title: Drops by reason
        unit: cps
        queries:
          "{{reason}} {{protocol}}": sum by (reason, protocol) (rate(hubble_drop_total{AGENT}[]))
      - title: Top sources
        description: Needs source_namespace and source_workload in the agents' flow_metrics.context.
        unit: cps
        queries:
          "{{source_namespace}}/{{source_workload}}":
            topk(10, sum by (source_namespace, source_workload)
            (rate(hubble_drop_total{AGENT, source_namespace!=""}[])))
      - title: Top destinations
        description: Needs destination_namespace and destination_workload in the agents' flow_metrics.context.
        unit: cps
        queries:
          "{{destination_namespace}}/{{destination_workload}}":
            topk(10, sum by (destination_namespace, destination_workload)
            (rate(hubble_drop_total{AGENT, destination_namespace!=""}[])))
    HTTP:
      - title: HTTP requests
        description: A request under both egress and ingress rules is counted twice, once for each reporter.
        unit: reqps
        queries:
          "{{reporter}} {{status}}": sum by (reporter, status) (rate(hubble_http_requests_total{AGENT}[]))
      - title: HTTP response time
        unit: s
        queries:
          median: histogram_quantile(0.5, sum by (le) (rate(hubble_http_request_duration_seconds_bucket{AGENT}[])))
          99 %: histogram_quantile(0.99, sum by (le) (rate(hubble_http_request_duration_seconds_bucket{AGENT}[])))
      - title: Requests and TLS connections in Envoy
        unit: reqps
        queries:
          all: sum(rate(cilia_access_log_requests_total{AGENT}[]))
          denied: sum(rate(cilia_access_log_denied_total{AGENT}[]))
          not shown as flows: sum(rate(cilia_access_log_limited_total{AGENT}[]))
    DNS:
      - title: DNS queries
        unit: cps
        queries:
          "{{qtypes}} {{rcode}}": sum by (qtypes, rcode) (rate(hubble_dns_queries_total{AGENT}[]))
      - title: DNS answers
        unit: cps
        queries:
          "{{rcode}}": sum by (rcode) (rate(hubble_dns_responses_total{AGENT}[]))
      - title: Records in DNS answers
        unit: cps
        queries:
          "{{type}}": sum by (type) (rate(hubble_dns_response_types_total{AGENT}[]))
      - title: DNS messages in the kernel
        description: Counts every message, also those beyond the event limits.
        unit: cps
        queries:
          "{{outcome}}": sum by (outcome) (rate(cilia_dns_messages_total{AGENT}[]))
    Agent limits:
      - title: Lost and rate-limited flow events
        unit: cps
        queries:
          "buffer full: {{source}}": sum by (source) (rate(hubble_lost_events_total{AGENT}[]))
          rate-limited: sum(rate(cilium_bpf_ratelimit_dropped_total{AGENT}[]))
      - title: Series with context labels
        queries:
          "{{instance}}": topk(5, cilia_flow_series{AGENT})
    Hubble:
      - title: Flows to observers
        unit: cps
        queries:
          relayed: sum(rate(cilia_relay_flows_total[]))
          lost: sum(rate(cilia_relay_lost_total[]))
          rate-limited: sum(rate(cilia_relay_skipped_total[]))
      - title: Observers
        queries:
          queries: sum(cilia_relay_queries)
          API calls: sum(cilia_api_calls)
      - title: Flows to OpenTelemetry
        unit: cps
        queries:
          exported: sum(rate(cilia_otlp_flows_exported_total[]))
          failed: sum(rate(cilia_otlp_flows_failed_total[]))
          lost: sum(rate(cilia_otlp_flows_lost_total[]))
    History:
      - title: Flows to the archive
        unit: cps
        queries:
          written: max(rate(cilia_history_flows_written_total[]))
          lost before the archive: max(rate(cilia_history_flows_missed_total[]))
          disk slow or failing: max(rate(cilia_history_flows_dropped_total[]))
      - title: Database size
        unit: bytes
        queries:
          "{{file}}": max by (file) (cilia_history_bytes)
      - title: Time since the cluster's state was last recorded
        unit: s
        queries:
          lag: max(cilia_history_lag_seconds)
