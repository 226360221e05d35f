apiVersion: cilium.io/v2
kind: CiliumBGPClusterConfig
metadata: {name: edge}
spec:
  nodeSelector:
    matchLabels: {node-role.kubernetes.io/control-plane: ""}
  bgpInstances:
    - name: "65010"
      localASN: 65010
      peers:
        - {name: firewall, peerASN: 65000, peerAddress: 192.0.2.1, peerConfigRef: {name: firewall}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPPeerConfig
metadata: {name: firewall}
spec:
  authSecretRef: firewall-password
  gracefulRestart: {enabled: true, restartTimeSeconds: 20}
  timers: {connectRetryTimeSeconds: 5}
  families:
    - {afi: ipv4, safi: unicast, advertisements: {matchLabels: {example.com/to: firewall}}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPAdvertisement
metadata: {name: exposed, labels: {example.com/to: firewall}}
spec:
  advertisements:
    - advertisementType: Service
      service: {addresses: [LoadBalancerIP]}
      selector: {matchLabels: {example.com/exposed: "true"}}
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: exposed}
spec:
  blocks: [{cidr: 198.51.100.0/24}]
  serviceSelector: {matchLabels: {example.com/exposed: "true"}}
