{{- if and (ne (toString (.Values.envoy).enabled) "false") (not .Values.cleanup) }}
# Envoy is not part of the agent's pod, so that requests outlive the agent.
# On a node without HTTP or TLS rules, the pod runs only a shell.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "cilia.metadata" (list . "proxy") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "cilia.selector" "proxy" | nindent 6 }}
  # The new pod starts first, and drains the old pod's Envoy. It needs hostPID to see that process.
  {{- $surge := dict "maxUnavailable" 0 "maxSurge" .Values.agent.maxUnavailable }}
  {{- include "cilia.updateStrategy" (list (.Values.envoy).updateStrategy $surge) | nindent 2 }}
  template:
    metadata: {{- include "cilia.podMetadata" (list . "proxy" dict) | nindent 6 }}
    spec:
      {{- include "cilia.nodePod" . | nindent 6 }}
      hostPID: true
      terminationGracePeriodSeconds: {{ (.Values.envoy).drainSeconds | default 120 | int }}
      containers:
        - name: proxy
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command: [env, HANDOVER_SECONDS=15, cilia-proxy-on-demand]
          {{- $log := pick (.Values.settings | default dict) "log.level" "log.format" "log_level" "log_format" }}
          env: {{- include "cilia.environment" (list $log) | nindent 12 }}
          {{- include "cilia.settlingProbe" . | nindent 10 }}
          resources: {{ toJson ((.Values.envoy).resources | default dict) }}
          securityContext:
            {{- include "cilia.confined" (list "BPF" "KILL" "NET_ADMIN" "NET_RAW" "SETGID" "SETUID" "SYS_ADMIN" "SYS_PTRACE") | nindent 12 }}
            appArmorProfile: {type: Unconfined}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: proxy, mountPath: /var/lib/cilia/proxy}
            # The agent's pod may mount the bpffs after this pod has started.
            - {name: bpffs, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
            {{- include "cilia.items" (.Values.envoy).extraVolumeMounts | indent 12 }}
        {{- if eq (include "cilia.dnsPod" .) "proxy" }}
        {{- include "cilia.dnsContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        - {name: proxy, hostPath: {path: /var/lib/cilia/proxy, type: DirectoryOrCreate}}
        - {name: bpffs, hostPath: {path: {{ .Values.agent.paths.bpffs | quote }}, type: DirectoryOrCreate}}
        {{- if eq (include "cilia.dnsPod" .) "proxy" }}
        - {name: dns, hostPath: {path: /var/lib/cilia/dns, type: DirectoryOrCreate}}
        {{- end }}
        {{- include "cilia.items" (.Values.envoy).extraVolumes | indent 8 }}
{{- end }}
