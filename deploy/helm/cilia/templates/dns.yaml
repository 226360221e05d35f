{{- if and (ne (toString ((.Values.dns).proxy).enabled) "false") (not .Values.cleanup) }}
# The proxy for DNS over TCP is not part of the agent's pod, so that lookups outlive the agent.
# On a node without DNS rules, the pod runs only a shell.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "cilia.metadata" (list . "dns") | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "cilia.selector" "dns" | nindent 6 }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: {{ toJson .Values.agent.maxUnavailable }}}}
  minReadySeconds: 3
  template:
    metadata:
      labels: {{- include "cilia.selector" "dns" | nindent 8 }}
    spec:
      {{- include "cilia.nodePod" . | nindent 6 }}
      terminationGracePeriodSeconds: 5
      containers:
        - name: dns
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          # The image of a release without DNS rules lacks the program.
          command: [sh, -c, "command -v cilia-dns-on-demand >/dev/null && exec cilia-dns-on-demand; exec sleep infinity"]
          {{- $log := pick (.Values.settings | default dict) "log.level" "log.format" "log_level" "log_format" }}
          env: {{- include "cilia.environment" (list $log) | nindent 12 }}
          resources: {{ toJson (((.Values.dns).proxy).resources | default dict) }}
          securityContext:
            {{- include "cilia.confined" (list "BPF" "NET_ADMIN" "NET_BIND_SERVICE" "NET_RAW" "SYS_ADMIN") | nindent 12 }}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: dns, mountPath: /var/lib/cilia/dns}
            # The agent's pod may mount the bpffs after this pod has started.
            - {name: bpffs, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
      volumes:
        - {name: dns, hostPath: {path: /var/lib/cilia/dns, type: DirectoryOrCreate}}
        - {name: bpffs, hostPath: {path: {{ .Values.agent.paths.bpffs | quote }}, type: DirectoryOrCreate}}
{{- end }}
