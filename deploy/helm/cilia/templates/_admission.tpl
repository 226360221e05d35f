{{/*
A policy and its binding, which limit the writes of one service account. It takes a map with:
  root, name    the policy is called cilia-NAME
  account       the service account
  spec          the rest of the policy's spec, as YAML

It has no parameters, because an API server stops updating those once their last binding was
deleted (kubernetes/kubernetes#130887).
*/}}
{{- define "cilia.accountPolicy" -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cilia-{{ .name }}
  labels: {{- include "cilia.selector" "admission" | nindent 4 }}
spec:
  matchConditions:
    - name: account
      expression: request.userInfo.username == 'system:serviceaccount:{{ .root.Release.Namespace }}:{{ .account }}'
  {{- .spec | nindent 2 }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cilia-{{ .name }}
  labels: {{- include "cilia.selector" "admission" | nindent 4 }}
spec:
  policyName: cilia-{{ .name }}
  validationActions: [Deny]
{{- end }}

{{/* CEL: an update changes only some keys of a map; takes (list path keys), such as "spec" and a list. */}}
{{- define "cilia.changesOnly" -}}
{{- $path := splitList "." (first .) | join ".?" }}
{{- $keys := toJson (last .) }}
{{- $new := printf "dyn(object).?%s.orValue({})" $path }}
{{- $old := printf "dyn(oldObject).?%s.orValue({})" $path -}}
{{ $new }}.all(k, k in {{ $keys }} || {{ $old }}[?k] == {{ $new }}[?k]) && {{ $old }}.all(k, k in {{ $keys }} || k in {{ $new }})
{{- end }}

{{/*
CEL, one condition a line: a part of a pod equals that part of its template. It takes (list
expression value free). The keys in the list `free` may differ at any depth. The policy needs that
list as its variable `free`.
*/}}
{{- define "cilia.equalsTemplate" -}}
{{- $at := index . 0 }}
{{- $value := index . 1 }}
{{- $free := index . 2 }}
{{- if regexMatch `^\{"(mountPath":"[^"]+","name|name":"[^"]+","value)":"[^"]+"\}$` (toJson $value) }}
  {{- /* Most mounts and variables are two strings, and get no defaults. */}}
  {{- printf "%s == %s" $at (toJson $value) }}
{{- else if kindIs "map" $value }}
  {{- /* The API server fills in these two. */}}
  {{- if hasKey $value "image" }}{{ $value = merge (dict "terminationMessagePath" "/dev/termination-log") $value }}{{ end }}
  {{- if hasSuffix "['hostPath']" $at }}{{ $value = merge (dict) $value (dict "type" "") }}{{ end }}
  {{- printf "%s.all(k, k in %s || k in variables.free)" $at (keys $value | sortAlpha | toJson) }}
  {{- range $key, $item := $value }}
    {{- $inner := printf "%s['%s']" $at $key }}
    {{- if has $key $free }}
    {{- else if has (toJson $item) (list "\"\"" "[]") }}
      {{- printf "\n(!('%s' in %s) || size(%s) == 0)" $key $at $inner }}
    {{- else }}
      {{- printf "\n%s" (include "cilia.equalsTemplate" (list $inner $item $free)) }}
    {{- end }}
  {{- end }}
{{- else if and (kindIs "slice" $value) (kindIs "map" (first $value)) }}
  {{- printf "size(%s) == %d" $at (len $value) }}
  {{- range $place, $item := $value }}
    {{- printf "\n%s" (include "cilia.equalsTemplate" (list (printf "%s[%d]" $at $place) $item $free)) }}
  {{- end }}
{{- else }}
  {{- printf "%s == %s" $at (toJson $value) }}
{{- end }}
{{- end }}

{{/* Names of the issuer's Secrets without "cilia-", as JSON. */}}
{{- define "cilia.issuerSecrets" -}}
{{- concat (list "admin" "authority" "etcd" "etcd-members" "observer" "trust") (keys .Values.services | sortAlpha) | toJson }}
{{- end }}
