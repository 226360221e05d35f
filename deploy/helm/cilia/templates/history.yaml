{{- if and (.Values.history).claim (not .Values.cleanup) }}
{{- $owners := list "loadbalancer" "policy" "recorder" }}
{{- $hubble := .Values.services.hubble }}
# No other pod mounts the volume, because its storage driver may need the pod network.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "cilia.metadata" (list . "history") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- include "cilia.selector" "history" | nindent 6 }}
  strategy: {type: Recreate}
  template:
    metadata: {{- include "cilia.podMetadata" (list . "history" dict) | nindent 6 }}
    spec:
      {{- include "cilia.controlPod" . | nindent 6 }}
      tolerations: {{ include "cilia.controlTolerations" . }}
      automountServiceAccountToken: false
      containers:
        - name: archive
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command: [python3, -P, -m, services.kubernetes.archive]
          {{- $etcd := dict "etcd.servers_file" "/servers/servers.json" "etcd.tls" "/tls" "etcd.max_request_bytes" 10485760 }}
          env: {{- include "cilia.environment" (list $etcd (dict "cluster" .Values.cluster)) | nindent 12 }}
          resources: {{ toJson .Values.history.resources }}
          securityContext: {{- include "cilia.confined" list | nindent 12 }}
          volumeMounts:
            {{- range $owners }}
            - {name: {{ . }}, mountPath: /tls/{{ . }}, readOnly: true}
            {{- end }}
            - {name: history, mountPath: /history}
            - {name: tmp, mountPath: /tmp}
            {{- include "cilia.serversMount" . | nindent 12 }}
        {{- if $hubble.enabled }}
        # This replica only records the flow history. The other replicas query it through NATS.
        - name: hubble
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command: [cilia-hubble]
          {{- $own := dict "history.directory" "/history/hubble" "replica" "$(NODE_NAME)-history" "api.listen" "" "web.listen" "" }}
          {{- $given := dict }}
          {{- range $name, $value := merge (dict) ($hubble.settings | default dict) (.Values.settings | default dict) }}
            {{- if regexMatch "^(history|log|nats)[._]" (lower $name) }}{{ $_ := set $given $name $value }}{{ end }}
          {{- end }}
          env: {{- include "cilia.environment" (list (include "cilia.busSettings" . | fromJson) $given $own) | nindent 12 }}
          resources: {{ toJson $hubble.resources }}
          securityContext: {{- include "cilia.confined" list | nindent 12 }}
          volumeMounts:
            - {name: hubble, mountPath: /tls, readOnly: true}
            - {name: history, mountPath: /history}
            - {name: tmp, mountPath: /tmp}
            {{- include "cilia.serversMount" . | nindent 12 }}
        {{- end }}
      volumes:
        {{- range ternary (append $owners "hubble") $owners $hubble.enabled }}
        - name: {{ . }}
          secret:
            secretName: cilia-{{ . }}
            defaultMode: 0440
            items: [{key: ca.crt, path: ca.crt}, {key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
        {{- end }}
        - {name: history, persistentVolumeClaim: {claimName: {{ quote .Values.history.claim }}}}
        - {name: tmp, emptyDir: {}}
        {{- include "cilia.serversVolume" . | nindent 8 }}
{{- end }}
