{{- define "cilia.natsConfig" -}}
# Credentials and users, which the issuer writes.
include ../../pki/nats/nats.conf
host: $NODE_HOST
port: {{ .Values.ports.nats }}
http: 127.0.0.1:{{ .Values.ports.natsMonitor }}
max_payload: 8MB
ping_interval: "2s"
ping_max: 2
{{- if gt (len .Values.controlPlane) 1 }}
cluster {
  name: cilia
  host: $NODE_HOST
  port: {{ .Values.ports.natsRoutes }}
  routes: {{ include "cilia.addresses" (list .Values.controlPlane "nats://" .Values.ports.natsRoutes) | splitList "," | toJson }}
  ping_interval: "2s"
  ping_max: 2
  # A route may do everything, so peers have an authority of their own.
  tls {
    ca_file: /pki/nats/peers-ca.crt
    cert_file: /pki/nats/peers-tls.crt
    key_file: /pki/nats/peers-tls.key
    timeout: 10
  }
}
{{- end }}
{{- end }}
{{- if and .Values.controlPlane (not .Values.cleanup) }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "cilia.metadata" (list . "nats") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
data:
  nats.conf: {{ include "cilia.natsConfig" . | toYaml | indent 2 | trim }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "cilia.metadata" (list . "nats") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "cilia.selector" "nats" | nindent 6 }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  minReadySeconds: 3
  template:
    metadata: {{- include "cilia.podMetadata" (list . "nats" (dict "checksum/config" (include "cilia.natsConfig" . | sha256sum))) | nindent 6 }}
    spec:
      {{- include "cilia.controlPod" (list . .Values.controlPlane) | nindent 6 }}
      serviceAccountName: cilia-issuer
      automountServiceAccountToken: false
      tolerations: [{operator: Exists}]
      {{- with include "cilia.apiContainer" . }}
      initContainers: {{- . | nindent 8 }}
      {{- end }}
      containers:
        - name: nats
          {{- include "cilia.image" (list . "nats") | nindent 10 }}
          command:
            - sh
            - -c
            - |
              trap exit TERM
              until [ -e /pki/nats/nats.conf ]; do sleep 0.5; done
              on-change /pki/nats kill -HUP 1 &
              exec nats-server -c /etc/nats/nats.conf
          env:
            {{- include "cilia.environment" list | nindent 12 }}
            - {name: NODE_HOST, value: '"$(NODE_ADDRESS)"'}
          ports:
            - {name: clients, containerPort: {{ .Values.ports.nats }}}
            - {name: routes, containerPort: {{ .Values.ports.natsRoutes }}}
            - {name: issuer, containerPort: {{ .Values.ports.issuer }}}
          {{- $health := dict "host" "127.0.0.1" "port" .Values.ports.natsMonitor "path" "/healthz" | toJson }}
          readinessProbe: {httpGet: {{ $health }}, periodSeconds: 3, timeoutSeconds: 3}
          livenessProbe: {httpGet: {{ $health }}, periodSeconds: 30, timeoutSeconds: 10, failureThreshold: 6}
          resources: {{ toJson .Values.nats.resources }}
          securityContext: {{- include "cilia.confined" list | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/nats, readOnly: true}
            - {name: nats, mountPath: /pki/nats, readOnly: true}
        - name: issuer
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command: [python3, -m, services.kubernetes.enrolment]
          {{- $hosts := list }}
          {{- range .Values.controlPlane }}{{ $hosts = append $hosts .address }}{{ end }}
          {{- $settings := dict
            "cluster" .Values.cluster
            "namespace" .Release.Namespace
            "hosts" $hosts
            "listen" (printf "$(NODE_ADDRESS):%d" (int .Values.ports.issuer))
            "health" (printf "$(NODE_ADDRESS):%d" (int .Values.issuer.port))
            "nats_urls" (get (include "cilia.busSettings" . | fromJson) "nats.urls")
            "etcd_endpoints" (include "cilia.etcdEndpoints" .)
          }}
          env: {{- include "cilia.environment" (list $settings (include "cilia.apiSettings" . | fromJson) (include "cilia.metricsSettings" . | fromJson)) | nindent 12 }}
          {{- include "cilia.probes" (list . .Values.issuer.port) | nindent 10 }}
          resources: {{ toJson .Values.issuer.resources }}
          securityContext: {{- include "cilia.confined" list | nindent 12 }}
          volumeMounts:
            - {name: nats, mountPath: /pki/nats}
            - {name: keeper, mountPath: /pki/keeper}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- include "cilia.apiMount" . | nindent 12 }}
            {{- include "cilia.metricsMounts" . | indent 12 }}
      volumes:
        {{- include "cilia.metricsVolumes" . | indent 8 }}
        {{- include "cilia.apiVolumes" . | nindent 8 }}
        - {name: config, configMap: {name: cilia-nats}}
        - {name: nats, emptyDir: {medium: Memory}}
        - {name: keeper, emptyDir: {medium: Memory}}
        # Only the issuer mounts this token, because it gives access to the CA's private key.
        - name: account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
{{- end }}
