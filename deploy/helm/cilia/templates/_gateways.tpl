{{/* An upgrade with --reuse-values may lack the defaults of values.yaml, so every value here is optional. */}}

{{/* Namespace of the gateways' pods; empty if neither Gateway API nor Ingress is enabled. */}}
{{- define "cilia.gatewayNamespace" -}}
{{- if or (.Values.gatewayAPI).enabled (.Values.ingressController).enabled }}
  {{- $name := (.Values.gateways).namespace | default "cilia-gateways" }}
  {{- if or (has $name (list "default" .Release.Namespace)) (hasPrefix "kube-" $name) }}
    {{- fail (printf "gateways.namespace: %s has other uses, and the chart creates and deletes this namespace; choose a new one" $name) }}
  {{- end }}
  {{- $name }}
{{- end }}
{{- end }}

{{/* Settings of the kubernetes and loadbalancer components, by component, as YAML. Null keeps a default. */}}
{{- define "cilia.gatewaySettings" -}}
{{- $api := .Values.gatewayAPI | default dict }}
{{- $ingress := .Values.ingressController | default dict }}
{{- $pods := .Values.gateways | default dict }}
{{- $image := include "cilia.image" (list . "cilia") | fromYaml }}
{{- $pullSecrets := list }}
{{- range $pods.imagePullSecrets | default .Values.images.pullSecrets }}
  {{- $pullSecrets = append $pullSecrets (dict "name" .) }}
{{- end }}
{{- $pod := dict "priorityClassName" "cilia-gateway" }}
{{- range $name, $value := dict
  "nodeSelector" (merge (dict) ($pods.nodeSelector | default dict) (.Values.agent.nodeSelector | default dict) (dict "kubernetes.io/os" "linux"))
  "tolerations" $pods.tolerations
  "imagePullSecrets" $pullSecrets
}}
  {{- with $value }}{{ $_ := set $pod $name . }}{{ end }}
{{- end }}
{{- $resources := $pods.resources | default (fromYaml "{requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 1Gi}}") }}
kubernetes:
  gateways.gateway_api: {{ toJson $api.enabled }}
  gateways.ingress: {{ toJson $ingress.enabled }}
  gateways.namespace: {{ include "cilia.gatewayNamespace" . | toJson }}
  gateways.image: {{ toJson $image.image }}
  gateways.pod: {{ toJson $pod }}
  gateways.container: {{ dict "imagePullPolicy" $image.imagePullPolicy "resources" $resources | toJson }}
  gateways.create_class: {{ ne (toString ($api.gatewayClass).create) "false" }}
  gateways.default_ingress_class: {{ toJson $ingress.default }}
loadbalancer:
  gateway.replicas: {{ toJson $pods.replicas }}
  gateway.traffic_policy: {{ toJson $api.externalTrafficPolicy }}
  gateway.trusted_hops: {{ toJson $api.xffNumTrustedHops }}
  gateway.proxy_protocol: {{ toJson $api.enableProxyProtocol }}
  {{- if $ingress.enabled }}
  ingress.default: {{ toJson $ingress.default }}
  ingress.mode: {{ toJson $ingress.loadbalancerMode }}
  ingress.force_https: {{ toJson $ingress.enforceHttps }}
  ingress.trusted_hops: {{ toJson $ingress.xffNumTrustedHops }}
  ingress.proxy_protocol: {{ toJson $ingress.enableProxyProtocol }}
  {{- with $ingress.defaultSecretName }}
  ingress.default_secret: {{ printf "%s/%s" ($ingress.defaultSecretNamespace | default $.Release.Namespace) . | toJson }}
  {{- end }}
  ingress.service_namespace: {{ ($ingress.service).namespace | default .Release.Namespace | toJson }}
  ingress.service_class: {{ ($ingress.service).loadBalancerClass | default nil | toJson }}
  {{- range list "name" "type" "labels" "annotations" }}
  ingress.service_{{ . }}: {{ get ($ingress.service | default dict) . | default nil | toJson }}
  {{- end }}
  {{- end }}
{{- end }}
