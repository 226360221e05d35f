{{/*
Deployment and disruption budget of a control-plane process. It takes a map with:
  root, name, resources
  settings      the argument of cilia.environment
  probes        the container's ports and probes
  certificates  a list of {volume, path, component}
*/}}
{{- define "cilia.deployment" -}}
{{- $values := .root.Values }}
{{- $usesApi := has .name (list "kubernetes" "control-plane") }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "cilia.metadata" (list .root .name) | nindent 2 }}
  annotations: {{- include "cilia.guarded" .root | nindent 4 }}
    # The manager sets `replicas`, because the number of nodes changes.
    cilia.io/max-replicas: {{ int $values.replicas | quote }}
spec:
  selector:
    matchLabels: {{- include "cilia.selector" .name | nindent 6 }}
  # Only one replica fits on a node, because it uses the node's ports.
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  minReadySeconds: 3
  template:
    metadata: {{- include "cilia.podMetadata" (list .root .name dict) | nindent 6 }}
    spec:
      {{- include "cilia.controlPod" .root | nindent 6 }}
      tolerations: {{ include "cilia.controlTolerations" .root }}
      {{- if $usesApi }}
      serviceAccountName: cilia-kubernetes
      {{- with include "cilia.apiContainer" .root }}
      initContainers: {{- . | nindent 8 }}
      {{- end }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      containers:
        - name: {{ .name }}
          {{- include "cilia.image" (list .root "cilia") | nindent 10 }}
          command: [cilia-{{ .name }}]
          env: {{- include "cilia.environment" .settings | nindent 12 }}
          {{- toYaml .probes | nindent 10 }}
          resources: {{ toJson .resources }}
          securityContext: {{- include "cilia.confined" list | nindent 12 }}
          volumeMounts:
            {{- range .certificates }}
            - {name: {{ .volume }}, mountPath: {{ .path }}, readOnly: true}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
            {{- if $usesApi }}{{ include "cilia.apiMount" .root | nindent 12 }}{{ end }}
            {{- include "cilia.metricsMounts" .root | indent 12 }}
            {{- include "cilia.serversMount" .root | nindent 12 }}
            {{- include "cilia.items" $values.extraVolumeMounts | indent 12 }}
      volumes:
        {{- range .certificates }}
        - {name: {{ .volume }}, secret: {secretName: cilia-{{ .component }}, defaultMode: 0440}}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- if $usesApi }}{{ include "cilia.apiVolumes" .root | nindent 8 }}{{ end }}
        {{- include "cilia.metricsVolumes" .root | indent 8 }}
        {{- include "cilia.serversVolume" .root | nindent 8 }}
        {{- include "cilia.items" $values.extraVolumes | indent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "cilia.metadata" (list .root .name) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "cilia.selector" .name | nindent 6 }}
{{- end }}
