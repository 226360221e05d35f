{{/* Settings of a process that uses the API server, as JSON. Its pod needs the three templates below. */}}
{{- define "cilia.apiSettings" -}}
{{- ternary (dict "api.server_file" "/api-server/urls") (dict "api.servers" .Values.apiServers) (empty .Values.apiServers) | toJson }}
{{- end }}

{{/* Init container that hands on the URL of the kubelet's API server. It is root, because root owns the kubeconfig. */}}
{{- define "cilia.apiContainer" -}}
{{- if not .Values.apiServers -}}
- name: api-server
  {{- include "cilia.image" (list . "cilia") | nindent 2 }}
  command: [python3, -P, -m, services.kubernetes.api.kubelet, /host, /api-server/urls]
  securityContext:
    {{- include "cilia.confined" list | nindent 4 }}
    runAsUser: 0
    seLinuxOptions: {type: spc_t}
  volumeMounts:
    - {name: host-etc, mountPath: /host/etc, readOnly: true}
    - {name: host-var-lib, mountPath: /host/var/lib, readOnly: true}
    - {name: api-server, mountPath: /api-server}
{{- end }}
{{- end }}

{{/* Volumes of cilia.apiContainer. Deeper paths differ by platform, and the runtime would create the missing ones. */}}
{{- define "cilia.apiVolumes" -}}
{{- if not .Values.apiServers -}}
- {name: host-etc, hostPath: {path: /etc}}
- {name: host-var-lib, hostPath: {path: /var/lib}}
- {name: api-server, emptyDir: {}}
{{- end }}
{{- end }}

{{/* Mount of the file that cilia.apiContainer writes. */}}
{{- define "cilia.apiMount" -}}
{{- if not .Values.apiServers -}}
- {name: api-server, mountPath: /api-server, readOnly: true}
{{- end }}
{{- end }}
