# Overrides compose.yaml to run the control plane in one container (docs/operations/sizing.md).
services:
  control-plane:
    extends: {file: compose.yaml, service: ipam}
    command: >-
      cilia-control-plane --nats-tls /pki/{component} --etcd-tls /pki/{component}
      --expected-replicas 1 --identity.cluster-id ${CILIA_CLUSTER_ID:-0}
      --identity.keep-cluster-id true --identity.former-cluster-id ${CILIA_FORMER_CLUSTER_ID:-0}
    deploy: {replicas: 1}
    volumes:
      - {type: volume, source: pki, target: /pki/identity, read_only: true, volume: {subpath: identity}}
      - {type: volume, source: pki, target: /pki/ipam, read_only: true, volume: {subpath: ipam}}
      - {type: volume, source: pki, target: /pki/loadbalancer, read_only: true, volume: {subpath: loadbalancer}}
      - {type: volume, source: pki, target: /pki/operator, read_only: true, volume: {subpath: operator}}
      - {type: volume, source: pki, target: /pki/policy, read_only: true, volume: {subpath: policy}}
      - {type: volume, source: pki, target: /pki/recorder, read_only: true, volume: {subpath: recorder}}
  identity: {deploy: {replicas: 0}}
  ipam: {deploy: {replicas: 0}}
  loadbalancer: {deploy: {replicas: 0}}
  operator: {deploy: {replicas: 0}}
  policy: {deploy: {replicas: 0}}
  recorder: {deploy: {replicas: 0}}
