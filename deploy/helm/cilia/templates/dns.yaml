{{- if and (eq (include "cilia.dnsPod" .) "dns") (not .Values.cleanup) }}
# The proxy for DNS over TCP is not part of the agent's pod, so that lookups outlive the agent.
# On a node without DNS rules, the pod runs only a shell.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "cilia.metadata" (list . "dns") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "cilia.selector" "dns" | nindent 6 }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: {{ toJson .Values.agent.maxUnavailable }}}}
  template:
    metadata: {{- include "cilia.podMetadata" (list . "dns" dict) | nindent 6 }}
    spec:
      {{- include "cilia.nodePod" . | nindent 6 }}
      terminationGracePeriodSeconds: 5
      containers:
        {{- include "cilia.dnsContainer" . | nindent 8 }}
      volumes:
        - {name: dns, hostPath: {path: /var/lib/cilia/dns, type: DirectoryOrCreate}}
        - {name: bpffs, hostPath: {path: {{ .Values.agent.paths.bpffs | quote }}, type: DirectoryOrCreate}}
{{- end }}
