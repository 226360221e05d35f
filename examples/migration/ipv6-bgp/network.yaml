apiVersion: cilium.io/v2
kind: CiliumBGPClusterConfig
metadata: {name: six}
spec:
  bgpInstances:
    - name: nodes
      localASN: 65010
      peers:
        - {name: router, peerASN: 65000, peerAddress: "2001:db8::1", peerConfigRef: {name: six}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPPeerConfig
metadata: {name: six}
spec:
  families:
    - {afi: ipv6, safi: unicast, advertisements: {matchLabels: {family: six}}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPAdvertisement
metadata: {name: pods-and-services, labels: {family: six}}
spec:
  advertisements:
    - advertisementType: PodCIDR
    - advertisementType: Service
      service: {addresses: [LoadBalancerIP]}
      selector:
        matchExpressions: [{key: private, operator: DoesNotExist}]
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: six}
spec:
  blocks: [{cidr: "2001:db8:100::/64"}]
  allowFirstLastIPs: "No"
