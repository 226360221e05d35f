{{- $dynamic := include "cilia.dynamicExport" . | fromJson }}
{{- if and $dynamic.createConfigMap (not .Values.cleanup) }}
{{- range $export := $dynamic.content }}
  {{- $isAllowed := eq $export.filePath "stdout" }}
  {{- range $dynamic.directories }}{{ $isAllowed = or $isAllowed (hasPrefix (print . "/") $export.filePath) }}{{ end }}
  {{- if not $isAllowed }}
    {{- fail (printf "hubbleExport.dynamic.content: %q is not below hubbleExport.dynamic.directories; add %q to them" $export.filePath (dir $export.filePath)) }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $dynamic.configMapName }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "cilia.selector" "agent" | nindent 4 }}
data:
  flowlogs.yaml: {{ dict "flowLogs" $dynamic.content | toYaml | toJson }}
{{- end }}
