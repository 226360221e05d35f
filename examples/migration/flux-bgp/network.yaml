apiVersion: cilium.io/v2
kind: CiliumBGPClusterConfig
metadata: {name: rack}
spec:
  nodeSelector:
    matchLabels: {kubernetes.io/os: linux}
  bgpInstances:
    - name: nodes
      localASN: 65010
      peers:
        - {name: router, peerASN: 65000, peerAddress: 192.0.2.1, peerConfigRef: {name: router}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPPeerConfig
metadata: {name: router}
spec:
  timers: {keepAliveTimeSeconds: 4, holdTimeSeconds: 12}
  families:
    - {afi: ipv4, safi: unicast, advertisements: {matchLabels: {to: router}}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPAdvertisement
metadata: {name: all-services, labels: {to: router}}
spec:
  advertisements:
    - advertisementType: Service
      service: {addresses: [LoadBalancerIP]}
      # No Service has this label, so all match.
      selector:
        matchExpressions: [{key: unused, operator: NotIn, values: [unused]}]
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: public}
spec:
  blocks: [{cidr: 198.51.100.0/24}]
  allowFirstLastIPs: "No"
---
apiVersion: v1
kind: Service
metadata:
  name: web
  annotations: {lbipam.cilium.io/ips: 198.51.100.10}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: {app: web}
  ports: [{port: 80}]
