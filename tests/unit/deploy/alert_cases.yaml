# Half an hour of series for each alert, a value a minute, in promtool's notation: [quiet, firing].
CiliaProcessDown:
  up{job="cilia-agent"}: ["1+0x27 0 0 0", "0+0x30"]
  up{job="other"}: ["0+0x30", "0+0x30"]
CiliaNoLeader:
  cilia_leading{job="a",instance="1"}: ["1+0x30", "0+0x30"]
  cilia_leading{job="a",instance="2"}: ["0+0x30", "0+0x30"]
  cilia_leading{job="b"}: ["1+0x30", "1+0x30"]
  cilia_leading{job="a",component="policy"}: ["1+0x30", "1+0x30"]
CiliaServiceDown:
  up{job="cilia-policy",instance="1"}: ["1+0x30", "0+0x30"]
  up{job="cilia-policy",instance="2"}: ["0+0x30", "0+0x30"]
CiliaComponentFailing:
  cilia_component_restarts_total{component="ipam"}: ["0+0x27 1 1 1", "0+3x30"]
CiliaProcessRestarting:
  cilium_process_start_time_seconds: ["1+0x25 2+0x4", "1+0x25 2 3 4 4 4"]
CiliaEtcdMemberDown:
  cilia_etcd_members_down: ["0+0x29 1", "1+0x30"]
CiliaEtcdRebuilt:
  cilia_recovering: ["1 0+0x29", "0+0x25 1 0 0 0 0"]
CiliaAgentLoopFailed:
  cilia_loop_failure_timestamp_seconds{part="bgp",loop="bgp"}: ["60+0x30", "1500+0x30"]
CiliaNodesSilent:
  cilia_nodes_stale: ["0+0x29 1", "1+0x30"]
CiliaFindings:
  cilia_findings: ["0+0x30", "1+0x30"]
CiliaServicesPending:
  cilia_services_pending: ["0+0x30", "1+0x30"]
CiliaKubernetesBehind:
  cilia_watch_age_seconds{kind="Pod"}: ["60+0x30", "0+60x30"]
CiliaKubernetesRefused:
  cilia_imports_refused: ["0+0x30", "1+0x30"]
CiliaMeshRemoteNotReady:
  cilia_mesh_remote_ready{target_cluster="b"}: ["1+0x30", "0+0x30"]
CiliaMeshUnfit:
  cilia_mesh_unfit: ["0+0x30", "1+0x30"]
CiliaCertificateEnds:
  cilia_certificate_seconds: ["700000-60x30", "600000-60x30"]
CiliaUnreadableValues:
  cilia_unreadable_values: ["0+0x30", "1+0x30"]
CiliaPolicyStragglers:
  cilia_policy_stragglers{instance="1"}: ["0+0x29 5", "1+0x30"]
  cilia_policy_stragglers{instance="2"}: ["9+0x30", "9+0x30"]
CiliaPolicySlow:
  cilia_policy_propagation_seconds_bucket{le="1.0"}: ["0+995x30", "0+950x30"]
  cilia_policy_propagation_seconds_bucket{le="2.5"}: ["0+1000x30", "0+1000x30"]
  cilia_policy_propagation_seconds_bucket{le="+Inf"}: ["0+1000x30", "0+1000x30"]
CiliaPolicyRefused:
  cilia_policy_refused: ["0+0x30", "1+0x30"]
CiliaHostPolicyNotEnforced:
  cilia_host_firewall_state{state="Confirmed"}: ["1+0x30", "0+0x30"]
  cilia_host_firewall_state{state="RolledBack"}: ["0+0x30", "1+0x30"]
CiliaMapNearlyFull:
  cilium_bpf_map_pressure{map_name="cilia_ct4"}: ["0.89+0x30", "0.91+0x30"]
CiliaEndpointsNotReady:
  cilium_endpoint_state{endpoint_state="waiting-to-regenerate"}: ["0+0x25 1+0x4", "1+0x30"]
  cilium_endpoint_state{endpoint_state="ready"}: ["9+0x30", "9+0x30"]
CiliaNoPodAddresses:
  cilia_pod_addresses_free: ["0+0x30", "5+0x10 0+0x19"]
CiliaDropsForLackOfRoom:
  cilium_drop_count_total{reason="Nat quota"}: ["7+0x30", "0+1x30"]
  cilium_drop_count_total{reason="Policy denied"}: ["0+999x30", "0+999x30"]
CiliaForeignChanges:
  cilia_drift_foreign_total: ["3+0x25 0+0x4", "0+0x25 1+0x4"]
CiliaBusRefusals:
  cilia_bus_refusals_total: ["3+0x30", "0+1x30"]
CiliaRecordsDamaged:
  cilia_records_damaged_total: ["0+0x30", "1+0x30"]
CiliaUnprotectedContainers:
  cilia_unprotected_containers: ["0+0x30", "1+0x30"]
CiliaNodesUnreachable:
  cilium_node_health_connectivity_status{status="unreachable",instance="1"}: ["0+0x28 1 1", "1+0x30"]
  cilium_node_health_connectivity_status{status="unreachable",instance="2"}: ["0+0x30", "1+0x30"]
  cilium_node_health_connectivity_status{status="reachable",instance="1"}: ["9+0x30", "9+0x30"]
CiliaEventsLost:
  hubble_lost_events_total: ["0+0x27 900+0x2", "0+9x30"]
CiliaFlowSeriesFull:
  cilia_flow_series_refused_total: ["9+0x30", "0+9x30"]
CiliaFlowExportFails:
  cilia_otlp_flows_failed_total: ["9+0x30", "9+0x30"]
  cilia_otlp_flows_lost_total: ["0+0x30", "0+9x30"]
CiliaFlowFileIncomplete:
  cilia_hubble_export_failed_total: ["9+0x30", "0+9x30"]
  cilia_hubble_export_dropped_total: ["0+0x30", "0+0x30"]
CiliaHistoryNotWritten:
  cilia_history_failures_total: ["0+0x22 1+0x7", "0+1x30"]
CiliaHistoryLags:
  cilia_history_lag_seconds: ["60+0x30", "0+60x30"]
CiliaBgpSessionDown:
  cilia_bgp_session_up: ["1+0x28 0 0", "0+0x30"]
CiliaDnsCacheFull:
  'cilia_dns_messages_total{outcome="no_room"}': ["0+0x27 9+0x2", "0+9x30"]
  'cilia_dns_messages_total{outcome="denied"}': ["0+9x30", "0+9x30"]
CiliaDnsProxyMissing:
  'cilia_dns_messages_total{outcome="no_proxy"}': ["0+0x27 9+0x2", "0+9x30"]
CiliaEncryptionChangeStuck:
  cilia_encryption_step_seconds: ["0+0x27 0+60x2", "0+60x30"]
CiliaEncryptionFailing:
  cilia_encryption_failing: ["0+0x28 1 1", "1+0x30"]
CiliaUnencryptedDrops:
  'cilium_drop_count_total{reason="Traffic is unencrypted"}': ["0+0x27 9+0x2", "0+9x30"]
  'cilium_drop_count_total{reason="Policy denied"}': ["0+9x30", "0+9x30"]
CiliaEnvoyFailing:
  cilia_proxy_failing: ["0+0x28 1 1", "1+0x30"]
