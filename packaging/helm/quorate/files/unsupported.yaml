# Bitnami etcd chart values that this chart does not implement. Each is rejected unless it is empty,
# false, or equal to `except`. With `except: true`, false is rejected.
disasterRecovery.enabled: {advice: "set backup.to and backup.restoreIfEmpty"}
startFromSnapshot.enabled: {advice: "set restore.from for a Quorate backup, or migration.from for a running etcd"}
volumePermissions.enabled: {advice: "set podSecurityContext.fsGroup, or set runAsUser there to the owner of the volumes"}
persistence.existingClaim: {advice: "each member needs its own claim. To copy data from etcd, set migration.from"}
persistentVolumeClaimRetentionPolicy.enabled: {advice: "create and delete such claims yourself"}
extraVolumeClaimTemplates: {advice: "create and delete such claims yourself"}
defrag.enabled: {advice: "remove it. Quorate needs no defragmentation"}
diagnosticMode.enabled: {advice: "use kubectl debug"}
auth.client.useAutoTLS: {advice: "remove it. Without an existingSecret, the chart generates a certificate"}
auth.peer.secureTransport: {advice: "remove it. joinSecret always encrypts and authenticates peers"}
auth.peer.useAutoTLS: {advice: "remove it. joinSecret always encrypts and authenticates peers"}
auth.peer.enableAuthentication: {advice: "remove it. joinSecret always encrypts and authenticates peers"}
auth.peer.existingSecret: {advice: "remove it. joinSecret always encrypts and authenticates peers"}
auth.token.enabled: {advice: "set ETCD_AUTH_TOKEN in extraEnvVars, and mount its key with extraVolumes"}
auth.token.privateKey.existingSecret: {advice: "set ETCD_AUTH_TOKEN in extraEnvVars, and mount its key with extraVolumes"}
configuration: {advice: "set extraEnvVars"}
existingConfigmap: {advice: "set extraEnvVars"}
extraEnvVarsCM: {advice: "set extraEnvVars"}
extraEnvVarsSecret: {advice: "set extraEnvVars"}
command: {advice: "set extraEnvVars"}
args: {advice: "set extraEnvVars"}
logLevel: {except: info, advice: "set ETCD_LOG_LEVEL in extraEnvVars"}
image.debug: {advice: "set ETCD_LOG_LEVEL in extraEnvVars"}
maxProcs: {advice: "set ETCD_CLIENT_THREADS in extraEnvVars"}
initialClusterState: {except: new, advice: "remove it. Members form, join and resize the cluster automatically"}
initialClusterToken: {except: etcd-cluster-k8s, advice: "remove it. Members form, join and resize the cluster automatically"}
removeMemberOnContainerTermination: {advice: "remove it. Members form, join and resize the cluster automatically"}
preUpgradeJob.enabled: {advice: "remove it. Members form, join and resize the cluster automatically"}
podManagementPolicy: {except: Parallel, advice: "remove it, or set updateStrategy.type=OnDelete"}
updateStrategy.rollingUpdate.partition: {advice: "remove it, or set updateStrategy.type=OnDelete"}
updateStrategy.rollingUpdate.maxUnavailable: {except: 1, advice: "remove it, or set updateStrategy.type=OnDelete"}
resourcesPreset: {except: none, advice: "set resources"}
customStartupProbe: {advice: "set startupProbe, livenessProbe or readinessProbe"}
customLivenessProbe: {advice: "set startupProbe, livenessProbe or readinessProbe"}
customReadinessProbe: {advice: "set startupProbe, livenessProbe or readinessProbe"}
podAffinityPreset: {advice: "set affinity"}
nodeAffinityPreset.type: {advice: "set affinity"}
containerPorts.client: {except: 2379, advice: "set service.ports"}
containerPorts.peer: {except: 2380, advice: "set service.ports"}
commonLabels: {advice: "set podLabels and jobs.podLabels"}
commonAnnotations: {advice: "set podAnnotations and jobs.podAnnotations"}
namespaceOverride: {advice: "pass --namespace"}
serviceAccount.create: {advice: "create the ServiceAccount yourself and set serviceAccountName"}
serviceAccount.name: {advice: "create the ServiceAccount yourself and set serviceAccountName"}
serviceAccount.annotations: {advice: "create the ServiceAccount yourself and set serviceAccountName"}
pdb.minAvailable: {except: 51%, advice: "set pdb.create=false, and create your own PodDisruptionBudget"}
pdb.maxUnavailable: {except: 1, advice: "set pdb.create=false, and create your own PodDisruptionBudget"}
metrics.enabled: {advice: "set metrics.serviceMonitor.enabled. Port 2381 always serves metrics"}
metrics.podMonitor.enabled: {advice: "set metrics.serviceMonitor.enabled. Port 2381 always serves metrics"}
metrics.prometheusRule.rules: {advice: "create these objects yourself"}
extraDeploy: {advice: "create these objects yourself"}
networkPolicy.ingressNSMatchLabels: {advice: "set networkPolicy.extraIngress"}
networkPolicy.ingressNSPodMatchLabels: {advice: "set networkPolicy.extraIngress"}
networkPolicy.ingressPodMatchLabels: {advice: "set networkPolicy.extraIngress"}
networkPolicy.allowExternalEgress: {except: true, advice: "create your own NetworkPolicy for egress"}
networkPolicy.extraEgress: {advice: "create your own NetworkPolicy for egress"}
service.clusterIP: {advice: "create your own Service"}
service.externalIPs: {advice: "create your own Service"}
service.loadBalancerIP: {advice: "create your own Service"}
service.loadBalancerClass: {advice: "create your own Service"}
service.loadBalancerSourceRanges: {advice: "create your own Service"}
service.nodePorts.client: {advice: "create your own Service"}
service.nodePorts.peer: {advice: "create your own Service"}
service.extraPorts: {advice: "create your own Service"}
service.externalTrafficPolicy: {except: Cluster, advice: "create your own Service"}
service.sessionAffinity: {except: None, advice: "create your own Service"}
service.headless.annotations: {advice: "create your own Service"}
initContainers: {advice: "add it with a post-renderer"}
sidecars: {advice: "add it with a post-renderer"}
lifecycleHooks: {advice: "add it with a post-renderer"}
hostAliases: {advice: "add it with a post-renderer"}
schedulerName: {advice: "add it with a post-renderer"}
runtimeClassName: {advice: "add it with a post-renderer"}
shareProcessNamespace: {advice: "add it with a post-renderer"}
automountServiceAccountToken: {advice: "add it with a post-renderer"}
