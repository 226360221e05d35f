apiVersion: cilium.io/v2
kind: CiliumBGPClusterConfig
metadata: {name: site}
spec:
  bgpInstances:
    - name: uplink
      localASN: &asn ${SITE_ASN}
      peers:
        - name: gateway
          peerASN: *asn
          peerConfigRef: {name: gateway}
          autoDiscovery: {mode: DefaultGateway, defaultGateway: {addressFamily: ipv4}}
    - name: host
      localASN: 65020
      peers:
        - {name: daemon, peerASN: 65020, peerAddress: 127.0.0.1, peerConfigRef: {name: daemon}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPPeerConfig
metadata: {name: gateway}
spec:
  gracefulRestart: {enabled: true}
  families:
    - {afi: ipv4, safi: unicast, advertisements: {matchLabels: {scope: site}}}
    - {afi: ipv6, safi: unicast, advertisements: {matchLabels: {scope: site}}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPPeerConfig
metadata: {name: daemon}
spec:
  transport: {peerPort: 1790}
  families:
    - {afi: ipv4, safi: unicast, advertisements: {matchLabels: {scope: site}}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPAdvertisement
metadata: {name: site, labels: {scope: site}}
spec:
  advertisements:
    - advertisementType: CiliumPodIPPool
      selector: &routed
        matchExpressions: [{key: private, operator: NotIn, values: ["true"]}]
    - advertisementType: Service
      service: {addresses: [LoadBalancerIP]}
      selector: *routed
---
apiVersion: cilium.io/v2alpha1
kind: CiliumLoadBalancerIPPool
metadata: {name: site}
spec:
  blocks: [{cidr: "${PUBLIC_NETWORK}"}]
