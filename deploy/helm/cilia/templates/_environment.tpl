{{/* Environment of a process; takes a list of maps of settings, of which later ones win. */}}
{{- define "cilia.environment" -}}
- {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: NODE_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
{{- $all := dict }}
{{- range $settings := . }}
  {{- range $name, $value := $settings }}{{ $_ := set $all ($name | replace "." "_" | upper) $value }}{{ end }}
{{- end }}
{{- /* An empty api.tls removes the chart's own setting. hubble then accepts only a loopback address. */}}
{{- if eq (get $all "API_TLS" | toString) "" }}{{ $_ := unset $all "API_TLS" }}{{ end }}
{{- range $name, $value := $all }}
{{- $text := include (ternary "cilia.listText" "cilia.valueText" (kindIs "slice" $value)) (list $name $value) }}
- name: CILIA_{{ $name }}
  {{- /* Helm deletes the words "<no value>" from its output. */}}
  value: {{ include "cilia.escapeForKubelet" (list $name $text) | quote | replace "<no value>" `\x3cno value>` }}
{{- end }}
{{- end }}

{{/* A string as it is, and any other value as JSON; takes (list name value). */}}
{{- define "cilia.valueText" -}}
{{- $value := last . }}
{{- if and (kindIs "float64" $value) (ge $value 9007199254740992.0) }}
  {{- fail (printf "setting %s: Helm rounds a number as large as %v; put it in quotes" (lower (first .)) $value) }}
{{- end }}
{{- ternary $value (toJson $value) (kindIs "string" $value) }}
{{- end }}

{{/*
A list in the syntax of cilia/runtime/text/lists.py; takes (list name items).
Empty items are left out: `--set 'name={}'` produces one.
*/}}
{{- define "cilia.listText" -}}
{{- $items := list }}
{{- range without (last .) "" nil }}
  {{- $items = append $items (include "cilia.valueText" (list (first $) .)) }}
{{- end }}
{{- /* Only label rules, selectors and header filters can contain a comma. In other lists, ["eth0,eth1"] has two items. */}}
{{- $isNodeLabels := and (eq (first .) "LABELS") (regexMatch `^\s*[\w./-]+=` (join "," $items)) }}
{{- $isText := and (regexMatch "(^|__|SOURCE_|DESTINATION_|EITHER_)LABELS$|(FILTER|EXCLUDE)_HEADERS$" (first .)) (not $isNodeLabels) }}
{{- ternary (toJson $items) (join "," $items) $isText }}
{{- end }}

{{/*
Text that the kubelet's expansion of $(NAME) and $$ restores; takes (list name text). $(NODE_NAME) and
$(NODE_ADDRESS) still expand where they cannot be meant as text: in addresses, names and a node's label values.
*/}}
{{- define "cilia.escapeForKubelet" -}}
{{- $text := last . }}
{{- if regexMatch `\$[$([:^ascii:]]` $text }}{{ $text = replace "$" "$$" $text }}{{ end }}
{{- $addresses := "ADVERTISE|BARRED|ENDPOINTS?|HEALTH|HOSTS|IPV[46]|LISTEN|SERVERS|UPSTREAMS|URLS" }}
{{- $isNodeLabels := and (eq (first .) "LABELS") (regexMatch `^[\w./-]+=` $text) }}
{{- if or $isNodeLabels (regexMatch (printf "(^|_)(%s|NODE|POOL6?|REPLICA)$" $addresses) (first .)) }}
  {{- $text = $text | replace "$$(NODE_NAME)" "$(NODE_NAME)" | replace "$$(NODE_ADDRESS)" "$(NODE_ADDRESS)" }}
{{- end }}
{{- $text }}
{{- end }}
