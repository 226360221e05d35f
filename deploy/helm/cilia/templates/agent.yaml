{{- if not .Values.cleanup }}
{{- $findsApiServer := and (.Values.hostFirewall).enabled (not .Values.apiServers) }}
# This account has no permissions. Its token only proves to the issuer which node requests a
# certificate.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "cilia.metadata" (list . "agent") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
    # Argo CD applies this object first, so it prunes nothing if admission.yaml refuses the change.
    argocd.argoproj.io/sync-wave: "-1"
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "cilia.metadata" (list . "agent") | nindent 2 }}
  annotations: {{- include "cilia.guarded" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "cilia.selector" "agent" | nindent 6 }}
  {{- include "cilia.updateStrategy" (list .Values.agent.updateStrategy (pick .Values.agent "maxUnavailable")) | nindent 2 }}
  minReadySeconds: 3
  template:
    metadata: {{- include "cilia.podMetadata" (list . "agent" (dict "kubectl.kubernetes.io/default-container" "agent")) | nindent 6 }}
    spec:
      {{- include "cilia.nodePod" . | nindent 6 }}
      serviceAccountName: cilia-agent
      terminationGracePeriodSeconds: 10
      initContainers:
        {{- if .Values.agent.mountBpffs }}
        # Pinned maps and links outlive the agent's pod only if bpffs is mounted on the node.
        - name: bpffs
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command: [sh, -c, '[ "$(stat -fc %T /sys/fs/bpf)" = bpf_fs ] || mount -t bpf bpf /sys/fs/bpf']
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts: [{name: bpffs, mountPath: /sys/fs/bpf, mountPropagation: Bidirectional}]
        {{- end }}
        # Installs only the plugins. The agent writes the CNI configuration when it is ready to
        # connect pods.
        - name: cni
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              put() { cp "$1" "/opt/cni/bin/.$2.new"; chmod 755 "/opt/cni/bin/.$2.new"; mv "/opt/cni/bin/.$2.new" "/opt/cni/bin/$2"; }
              # An upgrade may keep the image of release 0.4, which has the plugin in another folder.
              put "$(find "$(python3 -P -c 'import cilia; print(*cilia.__path__)')" -name cilia-cni)" cilia-cni
              # containerd before 2.0 calls it for each pod.
              [ -e /opt/cni/bin/loopback ] || put /usr/lib/cni/loopback loopback
          securityContext:
            {{- include "cilia.confined" (list "DAC_OVERRIDE") | nindent 12 }}
            seLinuxOptions: {type: spc_t}
          volumeMounts: [{name: cni-programs, mountPath: /opt/cni/bin}]
        {{- if $findsApiServer }}{{ include "cilia.apiContainer" . | nindent 8 }}{{ end }}
      containers:
        - name: agent
          {{- include "cilia.image" (list . "cilia") | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              # The agent sets sysctls of the host and of pods, and runtimes mount /proc/sys read-only.
              mount --bind /proc/sys/net /proc/sys/net
              mount -o remount,bind,rw /proc/sys/net
              {{- if .Values.ipam.ipv6 }}
              # A node of both families has its IPv6 address second.
              case $NODE_ADDRESSES in *,*) export CILIA_IPV6="${NODE_ADDRESSES#*,}" ;; esac
              {{- end }}
              {{- if $findsApiServer }}
              # No host policy may cut the kubelet off from the API servers' load balancer.
              while read -r url; do
                export CILIA_HOST_SERVERS="${CILIA_HOST_SERVERS:+$CILIA_HOST_SERVERS,}$url"
              done </api-server/urls
              {{- end }}
              exec cilia-agent
          env: {{- include "cilia.agentEnvironment" . | nindent 12 }}
            - {name: NODE_ADDRESSES, valueFrom: {fieldRef: {fieldPath: status.hostIPs}}}
          # With this query, the agent is ready from the moment that its health probes have passed.
          {{- include "cilia.probes" .Values.agent.port | replace "/healthz" (quote "/healthz?rollout") | nindent 10 }}
          resources: {{ toJson .Values.agent.resources }}
          securityContext: {{- include "cilia.agentContext" . | nindent 12 }}
          volumeMounts:
            {{- include "cilia.nodeMounts" . | nindent 12 }}
            - {name: cni-programs, mountPath: /opt/cni/bin, readOnly: true}
            - {name: cgroup, mountPath: /run/cgroup, readOnly: true}
            - {name: namespaces, mountPath: {{ .Values.agent.paths.namespaces | quote }}, readOnly: true, mountPropagation: HostToContainer}
            {{- with include "cilia.exportDirectory" . }}
            - {name: export, mountPath: {{ quote . }}}
            {{- end }}
            {{- range $number, $path := include "cilia.dynamicExportDirectories" . | fromJsonArray }}
            - {name: export-{{ $number }}, mountPath: {{ quote $path }}}
            {{- end }}
            {{- if include "cilia.dynamicExport" . | fromJson }}
            - {name: flowlog-config, mountPath: /flowlog-config, readOnly: true}
            {{- end }}
            - {name: enrolment, mountPath: /enrolment, readOnly: true}
            {{- if $findsApiServer }}{{ include "cilia.apiMount" . | nindent 12 }}{{ end }}
            {{- include "cilia.metricsMounts" . | indent 12 }}
            {{- include "cilia.serversMount" . | nindent 12 }}
            {{- include "cilia.items" .Values.agent.extraVolumeMounts | indent 12 }}
      volumes:
        {{- include "cilia.nodeVolumes" . | nindent 8 }}
        - {name: cgroup, hostPath: {path: {{ .Values.agent.paths.cgroup | quote }}, type: Directory}}
        - {name: namespaces, hostPath: {path: {{ .Values.agent.paths.namespaces | quote }}, type: DirectoryOrCreate}}
        {{- with include "cilia.exportDirectory" . }}
        - {name: export, hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- range $number, $path := include "cilia.dynamicExportDirectories" . | fromJsonArray }}
        - {name: export-{{ $number }}, hostPath: {path: {{ quote $path }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- with include "cilia.dynamicExport" . | fromJson }}
        - {name: flowlog-config, configMap: {name: {{ quote .configMapName }}, optional: true}}
        {{- end }}
        - name: enrolment
          projected:
            sources:
              - serviceAccountToken: {path: token, audience: cilia-issuer, expirationSeconds: 3600}
              - secret: {name: cilia-trust}
        {{- if $findsApiServer }}{{ include "cilia.apiVolumes" . | nindent 8 }}{{ end }}
        {{- include "cilia.metricsVolumes" . | indent 8 }}
        {{- include "cilia.serversVolume" . | nindent 8 }}
        {{- include "cilia.items" .Values.agent.extraVolumes | indent 8 }}
{{- end }}
