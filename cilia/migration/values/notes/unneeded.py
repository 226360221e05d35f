"""Values that concern only Cilium's own implementation, or a feature that has its own finding."""

from typing import Final

from cilia.contracts.migration import Support
from cilia.migration.values.notes.note import read_notes

_POD: Final = """
affinity.* annotations.* dnsPolicy extraVolumeMounts extraVolumes image.* lifecycle.* livenessProbe.* minReadySeconds
nodeSelector.* podAnnotations.* podDisruptionBudget.* podLabels.* podSecurityContext.* priorityClassName
readinessProbe.* resources.* rollOutPods securityContext.* startupProbe.* terminationGracePeriodSeconds tolerations
topologySpreadConstraints updateStrategy.*
"""
_PROFILER: Final = "enabled address port blockProfileRate mutexProfileFraction"
_CERTIFICATE: Final = "cert existingSecret extraDnsNames extraIpAddresses key"
_ISSUER: Final = "certManagerIssuerRef.* certValidityDuration enabled method privateKey.* schedule subject.*"
_DEPLOYMENT: Final = (
    "it concerns only the deployment of Cilium's own pods",
    _POD,
    "cleanBpfState cleanState commonLabels.* containerRuntime.integration enableCriticalPriorityClass",
    "containerRuntime.socketPath",
    "initResources.* keepDeprecatedLabels keepDeprecatedProbes name namespaceOverride nonIdempotentAnnotations.*",
    "rbac.create resourceQuotas.* rollOutCiliumPods scheduling.mode serviceAccounts.* sleepAfterInit tmpVolume.*",
    "sysctlfix.enabled upgradeCompatibility waitForKubeProxy k8sServiceLookupConfigMapName",
    "k8sServiceLookupNamespace clean-cilium-bpf-state clean-cilium-state operator-api-serve-addr procfs",
    "remove-cilium-node-taints set-cilium-is-up-condition skip-crd-creation external-envoy-proxy",
    "cgroup: autoMount.enabled autoMount.resources.* hostRoot",
    "cni: confFileMountPath configMapKey hostConfDirMountPath logFile resources.* uninstall",
    "daemon.runPath",
    f"envoy: {_POD} baseID healthPort",
    f"operator: {_POD} enabled extraHostPathMounts hostNetwork hostUsers skipCRDCreation",
    f"preflight: {_POD} envoy.image.* extraEnv tofqdnsPreCache validateCNPs",
    f"standaloneDnsProxy: {_POD} automountServiceAccountToken debug enabled serverPort",
    f"hubble.relay: {_POD} extraEnv replicas hubble.ui: {_POD} labels.* replicas tmpVolume.*",
    f"hubble.ui.backend: {_POD} extraEnv hubble.ui.frontend: {_POD} extraEnv server.ipv6.enabled",
)
_TIERS: Final = ("ClusterNetworkPolicies are enforced if their CRD is installed", "k8sClusterNetworkPolicy.enabled")
_TUNING: Final = (
    "it tunes Cilium's implementation, and is not needed",
    "apiRateLimit bpfClockProbe connectivityProbeFrequencyRatio conntrackGCInterval conntrackGCMaxInterval",
    "crdWaitTimeout disableEndpointCRD disableEnvoyVersionCheck enableCiliumEndpointSlice enableCnpStatusUpdates",
    "enableIdentityMark enableK8sEndpointSlice enableK8sEventHandover enableRuntimeDeviceDetection",
    "enableXTSocketFallback endpointPolicyUpdateTimeoutDuration endpointRoutes.enabled forceDeviceDetection",
    "healthCheckICMPFailureThreshold identityAllocationMode identityChangeGracePeriod identityManagementMode",
    "installNoConntrackIptablesRules iptablesLockTimeout iptablesRandomFully logSystemLoad socketLB.tracing",
    "synchronizeK8sNodes wellKnownIdentities.enabled auto-create-cilium-node-resource enable-local-node-route",
    "enable-cilium-endpoint-slice enable-runtime-device-detection enable-well-known-identities envoy-xds-mode",
    "force-device-detection k8s-client-burst k8s-client-qps operator-k8s-client-burst operator-k8s-client-qps",
    "authentication: enabled gcInterval queueSize rotatedIdentitiesQueueSize mutual.connectTimeout mutual.port",
    "bpf: ctAccounting distributedLRU.enabled enableTCX policyMapPressureMetricsThreshold preallocateMaps tproxy",
    "ciliumEndpointSlice: enabled rateLimits sliceMode configDriftDetection: driftChecker enabled ignoredKeys",
    "egressGateway: installRoutes maxPolicyEntries reconciliationTriggerInterval",
    "debug: metricsSamplingInterval verbose endpointStatus: enabled status",
    "envoy: debug.admin.port initialFetchTimeoutSeconds policyRestoreTimeoutDuration xdsMode",
    "envoy.log: accessLogBufferSize accessLogEnabled defaultLevel format format_json.* path",
    "ipam: ciliumNodeUpdateRate multiPoolPreAllocation k8s: requireIPv4PodCIDR requireIPv6PodCIDR",
    "k8sClientExponentialBackoff: backoffBaseSeconds backoffMaxDurationSeconds enabled",
    "k8sClientRateLimit: burst qps operator.burst operator.qps l2NeighDiscovery: enabled refreshPeriod",
    "loadBalancer: experimental reflectorWaitTime monitor: enabled eventTypes resources.*",
    "nat: mapStatsEntries mapStatsInterval nodePort: autoProtectPortRange bindProtection directRoutingDevice",
    "operator: endpointGCInterval identityGCInterval identityHeartbeatTimeout nodeGCInterval",
    f"pprof: {_PROFILER} operator.pprof: {_PROFILER} hubble.relay.pprof: {_PROFILER}",
)
_DNS: Final = (
    "it tunes Cilium's DNS proxy; Cilia checks DNS in the kernel",
    "dnsProxy: enableDnsCompression maxDeferredConnectionDeletes preAllocateIdentities proxyPort",
    "dnsProxy: proxyResponseMaxDelay socketLingerTimeout",
)
_CERTIFICATES: Final = (
    "Cilia issues its own certificates",
    f"certgen: {_POD} cronJob.* enforceCAValidityThroughoutLeavesDuration generateCA ttlSecondsAfterFinished",
    "tls.ca: cert certValidityDuration key tls.caBundle: content enabled key name useSecret",
    f"hubble.tls.enabled hubble.tls.auto: {_ISSUER} hubble.tls.server: {_CERTIFICATE}",
    f"hubble.relay.tls.client: {_CERTIFICATE} hubble.relay.tls.server: {_CERTIFICATE} enabled mtls relayName",
    f"hubble.ui.standalone.tls.certsVolume.* hubble.ui.tls.client: {_CERTIFICATE}",
    "hubble-disable-tls hubble-tls-cert-file hubble-tls-client-ca-files hubble-tls-key-file",
)
_SECRETS: Final = (
    "Cilia reads each Secret in the namespace that an object names, and needs no namespace for copies",
    "secretsNamespaceAnnotations.* secretsNamespaceLabels.* bgpControlPlane.secretsNamespace: create name",
    "enable-policy-secrets-sync policy-secrets-only-from-secrets-namespace",
    "tls: readSecretsOnlyFromSecretsNamespace secretsBackend secretSync.enabled tls.secretsNamespace: create name",
    "gatewayAPI.secretsNamespace: create name sync ingressController.secretsNamespace: create name sync",
)
_REDACTION: Final = (
    "Cilia's flows have no query strings and headers by default",
    "hubble.redact: enabled http.urlQuery http.userInfo kafka.apiKey",
)
_DASHBOARDS: Final = "annotations.* label labelValue namespace"
_OPTIONS: Final = (
    "it is an option of a Cilium component; the finding about that component applies",
    f"dashboards: {_DASHBOARDS} operator.dashboards: {_DASHBOARDS} hubble.metrics.dashboards: {_DASHBOARDS}",
    "enable-metrics hubble-prefer-ipv6 prometheus: controllerGroupMetrics serviceMonitor.*",
    "operator.prometheus.serviceMonitor.* envoy.prometheus: enabled serviceMonitor.*",
    "hubble: annotations.* eventQueueSize hostUsers listenAddress lostEventSendInterval preferIpv6 socketPath",
    "hubble.skipUnknownCGroupIDs hubble.peerService: clusterDomain servicePort targetPort",
    "hubble-flowlogs-config-path hubble.export.dynamic: enabled config.configMapName config.content",
    "hubble.export.dynamic.config.createConfigMap",
    "hubble.export: fileCompress fileMaxBackups fileMaxSizeMb static.fileMaxBackups static.fileMaxSizeMb",
    "hubble.metrics: enableOpenMetrics serviceAnnotations.* serviceMonitor.*",
    "hubble.relay: dialTimeout gops.enabled gops.port listenHost listenPort logOptions.* retryTimeout servicePort",
    "hubble.relay: prometheus.serviceMonitor.* service.nodePort sortBufferDrainTimeout sortBufferLenMax",
    "hubble.ui: baseUrl service.annotations.* service.labels.* service.nodePort",
    "hubble.ui.ingress: annotations.* className hosts labels.* tls",
    f"hubble.metrics.tls.server: {_CERTIFICATE} mtls.enabled mtls.key mtls.name mtls.useSecret",
    "operator.prometheus.tls.server: existingSecret mtls.enabled",
    "hubble-metrics-server-tls-cert-file hubble-metrics-server-tls-client-ca-files",
    "hubble-metrics-server-tls-key-file operator-prometheus-tls-cert-file operator-prometheus-tls-key-file",
    "operator-prometheus-tls-client-ca-files encryption.type etcd: endpoints ssl",
    "clustermesh: annotations.* cacheTTL disableKubernetesHostAliases maxConnectedClusters",
    "cni: enableRouteMTUForCNIChaining iptablesRemoveAWSRules loadBalancer.l7: algorithm ports",
    "ipam.nodeSpec: ipamMaxAllocate ipamMinAllocate ipamPreAllocate ipamStaticIPTags",
    "ipam.operator: externalAPILimitBurstSize externalAPILimitQPS",
)
_OF_MISSING_FEATURES: Final = (
    "it configures a component that Cilia does not have; the finding about its switch applies",
    # The one exception to listing each option: these are unused, or their switch has a finding.
    "alibabacloud.* azure.* datapathPlugins.* eni.* envoyConfig.* l2podAnnouncements.* nodeinit.*",
    "vtep.* authentication.mutual.spire.* encryption: ipsec.* ztunnel.*",
    "gatewayAPI.hostNetwork.* ingressController.hostNetwork.* clustermesh: apiserver.* config.* mcsapi.*",
    "hubble.metrics.dynamic.*",
)
UNNEEDED: Final = read_notes(
    Support.UNCHANGED,
    _DEPLOYMENT,
    _TIERS,
    _TUNING,
    _DNS,
    _CERTIFICATES,
    _SECRETS,
    _REDACTION,
    _OPTIONS,
    _OF_MISSING_FEATURES,
)
