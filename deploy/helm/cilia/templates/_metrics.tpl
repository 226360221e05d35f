{{/* Name of the Secret with the certificate for metrics; empty without TLS. */}}
{{- define "cilia.metricsSecret" -}}
{{- $tls := (.Values.prometheus).tls | default dict }}
{{- if and $tls.enabled (not .Values.cleanup) }}{{ $tls.existingSecret | default "cilia-metrics-tls" }}{{ end }}
{{- end }}

{{/* Settings of every process that serves metrics, as JSON. */}}
{{- define "cilia.metricsSettings" -}}
{{- $settings := dict }}
{{- if include "cilia.metricsSecret" . }}
  {{- $settings = dict "telemetry.certificate_file" "/metrics-tls/tls.crt" "telemetry.key_file" "/metrics-tls/tls.key" }}
  {{- with .Values.prometheus.tls.mtls }}
    {{- $file := ternary "/metrics-tls/ca.crt" (print "/metrics-ca/" (.key | default "ca.crt")) (empty .name) }}
    {{- if .enabled }}{{ $_ := set $settings "telemetry.client_ca_file" $file }}{{ end }}
  {{- end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{/* Volumes for TLS. They are optional, because cert-manager needs the pod network before it can issue a certificate. */}}
{{- define "cilia.metricsVolumes" -}}
{{- with include "cilia.metricsSecret" . }}
- {name: metrics-tls, secret: {secretName: {{ quote . }}, optional: true, defaultMode: 0440}}
  {{- $mtls := $.Values.prometheus.tls.mtls | default dict }}
  {{- if and $mtls.enabled $mtls.name }}
    {{- $key := $mtls.key | default "ca.crt" }}
    {{- $source := dict (ternary "name" "secretName" (empty $mtls.useSecret)) $mtls.name "optional" true "items" (list (dict "key" $key "path" $key)) }}
- {name: metrics-ca, {{ ternary "configMap" "secret" (empty $mtls.useSecret) }}: {{ toJson $source }}}
  {{- end }}
{{- end }}
{{- end }}

{{/* Mounts of cilia.metricsVolumes. */}}
{{- define "cilia.metricsMounts" -}}
{{- range include "cilia.metricsVolumes" . | fromYamlArray }}
- {name: {{ .name }}, mountPath: /{{ .name }}, readOnly: true}
{{- end }}
{{- end }}
