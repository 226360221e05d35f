{{- if and ((.Values.prometheus).serviceMonitor).enabled (not .Values.cleanup) }}
{{- $monitor := .Values.prometheus.serviceMonitor }}
{{- $tlsConfig := $monitor.tlsConfig | default dict | deepCopy }}
{{- with include "cilia.metricsSecret" . }}
  {{- $tls := $.Values.prometheus.tls }}
  {{- $isBeside := has ($monitor.namespace | default "") (list "" $.Release.Namespace) }}
  {{- if not $tls.existingSecret }}
    {{- $tlsConfig = merge $tlsConfig (dict "serverName" "metrics.cilia.io") }}
    {{- if and $isBeside (not (or $tlsConfig.ca $tlsConfig.caFile)) }}
      {{- $_ := set $tlsConfig "ca" (dict "secret" (dict "name" . "key" "ca.crt")) }}
    {{- end }}
  {{- end }}
  {{- if not (or $tlsConfig.insecureSkipVerify $tlsConfig.ca $tlsConfig.caFile (and $tls.existingSecret $tlsConfig.serverName)) }}
    {{- fail "prometheus.serviceMonitor.tlsConfig: Prometheus could not verify the certificate for metrics; set ca and serverName" }}
  {{- end }}
  {{- if and ($tls.mtls).enabled (not (or $tlsConfig.cert $tlsConfig.certFile)) }}
    {{- fail "prometheus.serviceMonitor.tlsConfig: prometheus.tls.mtls requires a client certificate; set cert and keySecret" }}
  {{- end }}
{{- end }}
{{- $names := list "agent" "server" }}
{{- if include "cilia.isSingleProcess" . }}
  {{- $names = append $names "control-plane" }}
{{- else }}
  {{- range $name, $service := .Values.services }}
    {{- if dig "enabled" true $service }}{{ $names = append $names $name }}{{ end }}
  {{- end }}
{{- end }}
{{- range $names }}
---
# The Service's name becomes the Prometheus job, by which the alerts and dashboards select.
apiVersion: v1
kind: Service
metadata: {{- include "cilia.metadata" (list $ .) | nindent 2 }}
spec:
  clusterIP: None
  selector: {{- include "cilia.selector" . | nindent 4 }}
  ports: [{name: metrics, port: 9090, targetPort: metrics}]
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: cilia
  namespace: {{ $monitor.namespace | default .Release.Namespace | quote }}
  labels: {{ merge (include "cilia.selector" "metrics" | fromYaml) ($monitor.labels | default dict) | toJson }}
  {{- with $monitor.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  namespaceSelector: {matchNames: [{{ .Release.Namespace | quote }}]}
  selector: {matchLabels: {app.kubernetes.io/name: cilia}}
  endpoints:
    # A metric's own labels, such as `service`, must win over those of the target.
    - port: metrics
      honorLabels: true
      {{- with $tlsConfig }}
      scheme: https
      tlsConfig: {{ toJson . }}
      {{- end }}
      {{- range $key, $value := pick $monitor "interval" "relabelings" "metricRelabelings" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
{{- end }}
