{{/* Settings as JSON, with underscores in their names; takes a list of maps, of which later ones win. */}}
{{- define "cilia.hostedSettings" -}}
{{- $all := dict }}
{{- range $settings := . }}
  {{- range $name, $value := $settings }}
    {{- /* In the shared pod, each component's certificate has its own directory. */}}
    {{- $isCertificate := and (hasSuffix "tls" $name) (eq (toString $value) "/tls") }}
    {{- $_ := set $all ($name | replace "." "_" | lower) (ternary "/tls/{component}" $value $isCertificate) }}
  {{- end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* All enabled components in one Deployment; takes the root and the settings that services.yaml computes. */}}
{{- define "cilia.singleProcess" -}}
{{- $values := .root.Values }}
{{- /* An upgrade with --reuse-values may lack the defaults of values.yaml. */}}
{{- $process := $values.singleProcess | default (dict "resources" (dict "requests" (dict "cpu" "100m" "memory" "160Mi"))) }}
{{- $port := $process.port | default 9970 | int }}
{{- $probes := include "cilia.probes" $port | fromYaml }}
{{- $bus := include "cilia.busSettings" .root | fromJson }}
{{- $shared := include "cilia.hostedSettings" (list $bus (include "cilia.metricsSettings" .root | fromJson) .elected $values.settings) | fromJson }}
{{- $settings := dict "telemetry_listen" (printf "$(NODE_ADDRESS):%d" $port) }}
{{- $names := list }}
{{- $certificates := list }}
{{- range $name, $service := $values.services }}
  {{- if dig "enabled" true $service }}
    {{- $names = append $names $name }}
    {{- $certificates = append $certificates (dict "volume" (print "tls-" $name) "path" (print "/tls/" $name) "component" $name) }}
    {{- $_ := set $probes "ports" (append $probes.ports (dict "name" $name "containerPort" $service.port)) }}
    {{- $listen := dict "telemetry.listen" (printf "$(NODE_ADDRESS):%d" (int $service.port)) }}
    {{- $defaults := include "cilia.hostedSettings" (list (dig $name dict $.special)) | fromJson }}
    {{- range keys $shared }}{{ $_ := unset $defaults . }}{{ end }}
    {{- range $key, $value := include "cilia.hostedSettings" (list $listen $defaults $service.settings) | fromJson }}
      {{- /* An empty api.tls removes the chart's own setting, as in cilia.environment. */}}
      {{- if or $value (ne $key "api_tls") }}{{ $_ := set $settings (printf "%s__%s" $name $key) $value }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- include "cilia.deployment" (dict
  "root" .root
  "name" "control-plane"
  "resources" $process.resources
  "settings" (list $shared (set $settings "components" $names))
  "probes" $probes
  "certificates" $certificates
) }}
{{- end }}
