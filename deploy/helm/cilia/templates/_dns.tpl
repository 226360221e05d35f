{{/* Component whose pod runs the proxy for DNS over TCP: agent, dns or proxy. */}}
{{- define "cilia.dnsPod" -}}
{{- if eq (toString ((.Values.dns).proxy).enabled) "false" }}agent
{{- else if eq (toString (.Values.envoy).enabled) "false" }}dns
{{- else }}proxy
{{- end }}
{{- end }}

{{/* Container of the proxy for DNS over TCP. Its pod needs the volumes `dns` and `bpffs`. */}}
{{- define "cilia.dnsContainer" -}}
- name: dns
  {{- include "cilia.image" (list . "cilia") | nindent 2 }}
  command: [cilia-dns-on-demand]
  {{- $log := pick (.Values.settings | default dict) "log.level" "log.format" "log_level" "log_format" }}
  env: {{- include "cilia.environment" (list $log) | nindent 4 }}
  {{- include "cilia.settlingProbe" . | nindent 2 }}
  resources: {{ toJson (((.Values.dns).proxy).resources | default dict) }}
  securityContext:
    {{- include "cilia.confined" (list "BPF" "NET_ADMIN" "NET_BIND_SERVICE" "NET_RAW" "SYS_ADMIN") | nindent 4 }}
    seLinuxOptions: {type: spc_t}
  volumeMounts:
    - {name: dns, mountPath: /var/lib/cilia/dns}
    # The agent's pod may mount the bpffs after this pod has started.
    - {name: bpffs, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
{{- end }}
