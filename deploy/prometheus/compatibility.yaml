# Recording rules for the metric names of release 12a859c (docs/reference/compatibility.md).
groups:
  - name: cilia-old-names
    rules:
      - record: cilia_realiser_hand_overs_total
        expr: cilia_policy_reconciler_hand_overs_total
      - record: cilia_realiser_subjects_total
        expr: cilia_policy_reconciler_identities_total
      - record: cilia_realiser_refused_total
        expr: cilia_policy_reconciler_refused_total
      - record: cilia_audit_looks_total
        expr: cilia_drift_looks_total
      - record: cilia_audit_foreign_total
        expr: cilia_drift_foreign_total
      - record: cilia_table_useless_total
        expr: cilia_table_useless_answers_total
      - record: cilia_table_ungathered_total
        expr: cilia_table_assembly_timeouts_total
      - record: cilia_publisher_parcels_total
        expr: cilia_publisher_delta_batches_total
      - record: cilia_endpoints
        expr: cilium_endpoint
      - record: cilia_nodes
        expr: cilium_nodes_all_num
      - record: cilia_policies
        expr: cilium_policy
      - record: cilia_unmasqueraded_entries
        expr: cilia_non_masquerade_entries
      - record: cilia_resident_memory_bytes
        expr: cilium_process_resident_memory_bytes
      - record: cilia_identities
        expr: sum without (type) (cilium_identity)
      - record: cilia_flows_dropped_total
        expr: sum without (source) (hubble_lost_events_total{source="observer_events_queue"})
      - record: cilia_lost_events
        expr: sum without (source) (hubble_lost_events_total{source="perf_event_ring_buffer"})
      - record: cilia_limited_events
        expr: sum without (usage) (cilium_bpf_ratelimit_dropped_total{usage="events"})
      - record: cilia_policy_capacity_entries
        expr: sum without (map_group) (cilium_bpf_map_capacity{map_group="cilia_policy"})
      - record: cilia_map_capacity_entries
        expr: sum without (map_group) (label_replace(cilium_bpf_map_capacity, "map", "$1", "map_group", "(.*)"))
      - record: cilia_map_pressure_ratio
        expr: sum without (map_name) (label_replace(cilium_bpf_map_pressure, "map", "$1", "map_name", "(.*)"))
      - record: cilia_forwarded_packets
        expr: sum without (direction) (cilium_forward_count_total)
      - record: cilia_forwarded_bytes
        expr: sum without (direction) (cilium_forward_bytes_total)
      - record: cilia_audited_packets
        expr: sum without (direction) (cilia_audited_packets_total)
      # This delay also includes the time that a change waits in the agent.
      - record: cilia_realiser_visible_us_total
        expr: cilium_policy_implementation_delay_sum * 1e6
      # Estimates over the last hour. The old gauges described the newest revision only.
      - record: cilia_policy_realised_median_ms
        expr: 1000 * histogram_quantile(0.5, rate(cilia_policy_propagation_seconds_bucket[1h]))
      - record: cilia_policy_realised_p99_ms
        expr: 1000 * histogram_quantile(0.99, rate(cilia_policy_propagation_seconds_bucket[1h]))
      - record: cilia_policy_realised_slowest_ms
        expr: 1000 * histogram_quantile(1, rate(cilia_policy_propagation_seconds_bucket[1h]))
      # The reasons of 12a859c get their old spelling. Newer reasons keep the current one.
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Invalid source mac"})'
        labels: {reason: invalid-mac}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Invalid source ip"})'
        labels: {reason: invalid-source}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Policy denied"})'
        labels: {reason: policy-denied}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Invalid packet"})'
        labels: {reason: invalid-packet}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="CT: Truncated or invalid header"})'
        labels: {reason: ct-invalid}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Unsupported L3 protocol"})'
        labels: {reason: unknown-l3}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Unknown L4 protocol"})'
        labels: {reason: unknown-l4}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Unknown ICMPv4 type"})'
        labels: {reason: unknown-icmp-type}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Error retrieving tunnel key"})'
        labels: {reason: no-tunnel-key}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Unknown L3 target address"})'
        labels: {reason: unknown-target}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="No matching local container found"})'
        labels: {reason: no-endpoint}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="CT: Map insertion failed"})'
        labels: {reason: ct-create}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Invalid IPv6 extension header"})'
        labels: {reason: invalid-extension}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="IP fragmentation not supported"})'
        labels: {reason: fragment}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="No tunnel/encapsulation endpoint (datapath BUG!)"})'
        labels: {reason: no-overlay}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Too big"})'
        labels: {reason: too-big}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="No mapping for NAT masquerade"})'
        labels: {reason: nat-no-port}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Encapsulation traffic is prohibited"})'
        labels: {reason: encap-prohibited}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="First logical datagram fragment not found"})'
        labels: {reason: fragment-unknown}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Policy denied by denylist"})'
        labels: {reason: denied-by-rule}
      - record: cilia_dropped_packets
        expr: 'sum without (direction) (cilium_drop_count_total{reason="Policy not ready"})'
        labels: {reason: policy-not-ready}
      - record: cilia_dropped_packets
        expr: |
          sum without (direction) (cilium_drop_count_total{
            reason!="Invalid source mac",
            reason!="Invalid source ip",
            reason!="Policy denied",
            reason!="Invalid packet",
            reason!="CT: Truncated or invalid header",
            reason!="Unsupported L3 protocol",
            reason!="Unknown L4 protocol",
            reason!="Unknown ICMPv4 type",
            reason!="Error retrieving tunnel key",
            reason!="Unknown L3 target address",
            reason!="No matching local container found",
            reason!="CT: Map insertion failed",
            reason!="Invalid IPv6 extension header",
            reason!="IP fragmentation not supported",
            reason!="No tunnel/encapsulation endpoint (datapath BUG!)",
            reason!="Too big",
            reason!="No mapping for NAT masquerade",
            reason!="Encapsulation traffic is prohibited",
            reason!="First logical datagram fragment not found",
            reason!="Policy denied by denylist",
            reason!="Policy not ready",
          })
