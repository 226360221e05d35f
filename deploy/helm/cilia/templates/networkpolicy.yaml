{{- if and .Values.networkPolicy (not .Values.cleanup) (.Capabilities.APIVersions.Has "cilium.io/v2/CiliumClusterwideNetworkPolicy") }}
# A NetworkPolicy can't select pods on the host network, as ours are; so all others may not call them.
# It denies these ports and decides nothing else.
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata:
  name: cilia-control-plane
  labels: {{- include "cilia.selector" "control-plane" | nindent 4 }}
spec:
  description: No pod talks to Cilia's bus, etcd or issuer.
  endpointSelector: {}
  enableDefaultDeny: {egress: false}
  egressDeny:
    - toEntities: [host, remote-node]
      toPorts:
        - ports:
            {{- range list "nats" "natsRoutes" "issuer" "etcd" "etcdPeers" }}
            - {port: "{{ get $.Values.ports . }}", protocol: TCP}
            {{- end }}
{{- end }}
