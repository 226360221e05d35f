# Sample Prometheus configuration. Each target is the telemetry.listen address of a process. The
# alerts need one job per component, named cilia-COMPONENT. To store exemplars, start Prometheus
# with --enable-feature=exemplar-storage.
global:
  scrape_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - {job_name: cilia-agent, static_configs: [targets: ["node1:9099", "node2:9099"]]}
  - {job_name: cilia-ipam, static_configs: [targets: ["hub:9100"]]}
  - {job_name: cilia-identity, static_configs: [targets: ["hub:9101"]]}
  - {job_name: cilia-policy, static_configs: [targets: ["hub:9102"]]}
  - {job_name: cilia-recorder, static_configs: [targets: ["hub:9103"]]}
  - {job_name: cilia-operator, static_configs: [targets: ["hub:9104"]]}
  - {job_name: cilia-loadbalancer, static_configs: [targets: ["hub:9105"]]}
  - {job_name: cilia-hubble, static_configs: [targets: ["hub:9966"]]}
  # With cilia-control-plane, this job can replace those of its components (docs/operations/sizing.md).
  # - {job_name: cilia-control-plane, static_configs: [targets: ["hub:9090"]]}
