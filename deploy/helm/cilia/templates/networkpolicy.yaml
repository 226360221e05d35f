{{- if and .Values.networkPolicy (not .Values.cleanup) (.Capabilities.APIVersions.Has "cilium.io/v2/CiliumClusterwideNetworkPolicy") }}
# Policies cannot select Cilia's pods, which use the host network. This policy therefore denies
# egress from all other pods to Cilia's ports. It affects no other traffic.
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata:
  name: cilia-control-plane
  labels: {{- include "cilia.selector" "control-plane" | nindent 4 }}
spec:
  description: Denies pods access to Cilia's NATS, etcd and certificate issuer.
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
