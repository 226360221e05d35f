{{- if and (include "cilia.metricsSecret" .) (not .Values.prometheus.tls.existingSecret) }}
{{- with .Values.prometheus.tls.mtls }}
  {{- if and .enabled (not .name) }}
    {{- fail "prometheus.tls.mtls.name is empty: the generated authority signs no client certificates; name the authority that does" }}
  {{- end }}
{{- end }}
{{- $data := dig "data" dict (lookup "v1" "Secret" .Release.Namespace "cilia-metrics-tls") }}
{{- if not $data }}
  {{- $authority := genCA "cilia-metrics" 3650 }}
  {{- $server := genSignedCert "metrics.cilia.io" nil (list "metrics.cilia.io") 3650 $authority }}
  {{- $data = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $server.Cert) "tls.key" (b64enc $server.Key) }}
{{- end }}
# The certificate for metrics. An upgrade keeps it; delete this Secret first to get a new one.
apiVersion: v1
kind: Secret
metadata: {{- include "cilia.metadata" (list . "metrics-tls") | nindent 2 }}
type: kubernetes.io/tls
data: {{ toJson $data }}
{{- end }}
