{{/* etcd's arguments; takes (list $ prefix-of-client-files prefix-of-peer-files). */}}
{{- define "cilia.etcdArguments" -}}
{{- $values := (first .).Values -}}
- --data-dir=/etcd/data
- --logger=zap
- --log-level=warn
- --listen-client-urls=https://$(NODE_ADDRESS):{{ $values.ports.etcd }}
- --advertise-client-urls=https://$(NODE_ADDRESS):{{ $values.ports.etcd }}
- --listen-metrics-urls=http://127.0.0.1:{{ $values.ports.etcdMetrics }}
- --client-cert-auth
- --client-cert-allowed-hostname=etcd-client.cilia
- --enable-grpc-gateway=false
- --trusted-ca-file={{ index . 1 }}ca.crt
- --cert-file={{ index . 1 }}tls.crt
- --key-file={{ index . 1 }}tls.key
{{- with include "cilia.peers" (first .) }}
- --initial-cluster={{ . }}
{{- end }}
- --listen-peer-urls=https://$(NODE_ADDRESS):{{ $values.ports.etcdPeers }}
- --initial-advertise-peer-urls=https://$(NODE_ADDRESS):{{ $values.ports.etcdPeers }}
- --peer-client-cert-auth
- --peer-trusted-ca-file={{ last . }}ca.crt
- --peer-cert-file={{ last . }}tls.crt
- --peer-key-file={{ last . }}tls.key
- --max-txn-ops=10000
- --max-request-bytes=10485760
{{- with $values.etcd.quotaBytes }}
- --quota-backend-bytes={{ int64 . }}
{{- end }}
- --auto-compaction-mode=periodic
- --auto-compaction-retention=10m
- --snapshot-count=10000
{{- end }}
