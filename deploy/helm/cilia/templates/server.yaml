{{- if not .Values.cleanup }}
{{- $script := .Files.Get "files/run-server.sh" }}
{{- $ports := .Values.ports }}
# etcd and NATS (docs/internals/servers.md).
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "cilia.metadata" (list . "server") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
    cilia.io/max-replicas: "3"
spec:
  selector:
    matchLabels: {{- include "cilia.selector" "server" | nindent 6 }}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  minReadySeconds: 3
  template:
    metadata: {{- include "cilia.podMetadata" (list . "server" dict) | nindent 6 }}
    spec:
      {{- include "cilia.controlPod" . | nindent 6 }}
      tolerations: {{ include "cilia.controlTolerations" . }}
      serviceAccountName: cilia-issuer
      automountServiceAccountToken: false
      # The only voter waits until its successor has started and has copied the data.
      terminationGracePeriodSeconds: 180
      initContainers:
        {{- include "cilia.apiContainer" . | nindent 8 }}
        - name: directory
          {{- include "cilia.image" (list . "etcd") | nindent 10 }}
          command: [sh, -ec, "[ -d /etcd/data ] || mkdir -m 700 /etcd/data; chown 65534:65534 /etcd/data"]
          securityContext:
            {{- include "cilia.confined" (list "CHOWN") | nindent 12 }}
            runAsUser: 0
            seLinuxOptions: {type: spc_t}
          volumeMounts: [{name: data, mountPath: /etcd}]
        # Both servers are sidecars, so that kubelet stops them only after the manager's hand-over.
        - name: etcd
          restartPolicy: Always
          {{- include "cilia.image" (list . "etcd") | nindent 10 }}
          command:
            - bash
            - -c
            - {{ toJson $script }}
            - run-server
            - /pki/etcd
            - etcd
            - --name=$(NODE_ADDRESS)
            - --data-dir=/etcd/data
            - --logger=zap
            - --log-level=warn
            - --listen-client-urls=https://$(NODE_ADDRESS):{{ $ports.etcd }}
            - --advertise-client-urls=https://$(NODE_ADDRESS):{{ $ports.etcd }}
            - --listen-metrics-urls=http://127.0.0.1:{{ $ports.etcdMetrics }}
            - --client-cert-auth
            - --client-cert-allowed-hostname=etcd-client.cilia
            - --enable-grpc-gateway=false
            - --trusted-ca-file=/pki/etcd/ca.crt
            - --cert-file=/pki/etcd/tls.crt
            - --key-file=/pki/etcd/tls.key
            - --listen-peer-urls=https://$(NODE_ADDRESS):{{ $ports.etcdPeers }}
            - --initial-advertise-peer-urls=https://$(NODE_ADDRESS):{{ $ports.etcdPeers }}
            - --peer-client-cert-auth
            - --peer-trusted-ca-file=/pki/etcd/peers-ca.crt
            - --peer-cert-file=/pki/etcd/peers-tls.crt
            - --peer-key-file=/pki/etcd/peers-tls.key
            - --max-txn-ops=10000
            - --max-request-bytes=10485760
            {{- with .Values.etcd.quotaBytes }}
            - --quota-backend-bytes={{ int64 . }}
            {{- end }}
            - --auto-compaction-mode=periodic
            - --auto-compaction-retention=10m
            - --snapshot-count=10000
          env: {{- include "cilia.environment" list | nindent 12 }}
            - {name: PEER_URL, value: "https://$(NODE_ADDRESS):{{ $ports.etcdPeers }}"}
          resources: {{ toJson .Values.etcd.resources }}
          securityContext:
            {{- include "cilia.confined" list | nindent 12 }}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: data, mountPath: /etcd}
            - {name: etcd, mountPath: /pki/etcd}
        - name: nats
          restartPolicy: Always
          {{- include "cilia.image" (list . "nats") | nindent 10 }}
          command:
            - bash
            - -c
            - {{ printf "until [ -e /pki/nats/server.conf ]; do sleep 0.5; done && on-change /pki/nats kill -HUP 1 &\n%s" $script | toJson }}
            - run-server
            - /pki/nats
            - nats-server
            - --config=/pki/nats/server.conf
          {{- $health := dict "host" "127.0.0.1" "port" $ports.natsMonitor "path" "/healthz" | toJson }}
          readinessProbe: {httpGet: {{ $health }}, periodSeconds: 3, timeoutSeconds: 3}
          livenessProbe: {httpGet: {{ $health }}, periodSeconds: 30, timeoutSeconds: 10, failureThreshold: 6}
          resources: {{ toJson .Values.nats.resources }}
          securityContext: {{- include "cilia.confined" list | nindent 12 }}
          volumeMounts: [{name: nats, mountPath: /pki/nats}]
      containers:
        - name: manager
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command: [python3, -P, -m, services.kubernetes.manager]
          {{- $settings := dict
            "cluster" .Values.cluster
            "namespace" .Release.Namespace
            "ipv4" "$(NODE_ADDRESS)"
            "health" (printf "$(NODE_ADDRESS):%d" (int .Values.issuer.port))
            "nats_monitor" (printf "127.0.0.1:%d" (int $ports.natsMonitor))
          }}
          {{- with .Values.etcd.rebuildSeconds }}{{ $_ := set $settings "rebuild_seconds" . }}{{ end }}
          {{- /* The scheduler of older Kubernetes releases ignores the ports of sidecars, so all stand here. */}}
          {{- $probes := include "cilia.probes" .Values.issuer.port | fromYaml }}
          {{- range $name, $port := pick $ports "nats" "natsRoutes" "issuer" "etcd" "etcdPeers" }}
            {{- $_ := set $settings (printf "ports.%s" (snakecase $name)) $port }}
            {{- $_ := set $probes "ports" (append $probes.ports (dict "name" (kebabcase $name) "containerPort" $port)) }}
          {{- end }}
          {{- $_ := set $probes.livenessProbe "terminationGracePeriodSeconds" 1 }}
          env: {{- include "cilia.environment" (list $settings (include "cilia.apiSettings" . | fromJson) (include "cilia.metricsSettings" . | fromJson)) | nindent 12 }}
            - {name: CILIA_REPLICA, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          {{- toYaml $probes | nindent 10 }}
          resources: {{ toJson .Values.issuer.resources }}
          securityContext:
            {{- include "cilia.confined" list | nindent 12 }}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: data, mountPath: /etcd}
            - {name: etcd, mountPath: /pki/etcd}
            - {name: nats, mountPath: /pki/nats}
            - {name: keeper, mountPath: /pki/keeper}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- include "cilia.apiMount" . | nindent 12 }}
            {{- include "cilia.metricsMounts" . | indent 12 }}
      volumes:
        {{- include "cilia.metricsVolumes" . | indent 8 }}
        {{- include "cilia.apiVolumes" . | nindent 8 }}
        - {name: data, hostPath: {path: {{ .Values.etcd.path | quote }}, type: DirectoryOrCreate}}
        - {name: etcd, emptyDir: {medium: Memory}}
        - {name: nats, emptyDir: {medium: Memory}}
        - {name: keeper, emptyDir: {medium: Memory}}
        # Only the manager mounts this token, because it gives access to the CA's private key.
        - name: account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "cilia.metadata" (list . "server") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "cilia.selector" "server" | nindent 6 }}
{{- end }}
