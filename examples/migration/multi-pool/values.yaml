cluster:
  name: ${SITE:=west}
routingMode: native
autoDirectNodeRoutes: true
directRoutingSkipUnreachable: true
enableIPv4Masquerade: false
kubeProxyReplacement: true
bgpControlPlane: {enabled: true}
loadBalancer: {mode: dsr, dsrDispatch: geneve}
ipam:
  mode: multi-pool
  operator:
    autoCreateCiliumPodIPPools:
      default:
        ipv4: {cidrs: ["${POD_NETWORK}"], maskSize: 24}
