# See docs/guide/helm.md. Values shared with Bitnami's etcd chart have the same names.
# files/unsupported.yaml lists the Bitnami values that this chart rejects.

# Shared with a parent chart.
global:
  # Overrides image.registry.
  imageRegistry: ""
  # Added to image.pullSecrets.
  imagePullSecrets: []
  # storageClass overrides persistence.storageClass; defaultStorageClass is the fallback.
  storageClass: ""
  defaultStorageClass: ""

# Number of members, 1 to 9. Change it with `helm upgrade`, never with `kubectl scale`.
replicaCount: 3
# Only for `helm template` and Argo CD, which refuse a replicaCount that differs from this. Before
# you lower it, remove the members with `quoratectl cluster resize`.
confirmedReplicaCount: 3

# Number of non-voting members, 0 to 64. They serve all requests through the NAME-replicas Service.
readReplicas: 0

image:
  # No image is published: packaging/image.sh builds one with this name. A registry replaces
  # `localhost`.
  registry: ""
  repository: localhost/quorate
  # Default: the chart version.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # Secret names.
  pullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# Lets `helm template` and `--dry-run` generate secrets. They differ each time: never apply them.
preview: false

# Shared secret that authenticates members and encrypts peer traffic.
joinSecret:
  # Default: a generated Secret, which `helm uninstall` keeps.
  existingSecret: ""
  key: join-secret

auth:
  rbac:
    # Create the root user and enable authentication if the cluster has no users. Existing users
    # are never modified, so editing these values does not change the password. To rotate it, see
    # docs/guide/helm-runbook.md.
    create: true
    # Default: a generated password, which `helm uninstall` keeps.
    rootPassword: ""
    existingSecret: ""
    # Default: etcd-root-password.
    existingSecretPasswordKey: ""
  # Client TLS. Unless existingSecret or certManager is set, the chart generates a CA and a
  # certificate, both valid for ten years.
  tls:
    # true, false or auto: on for a new cluster, and unchanged for an existing one. `helm template`
    # and Argo CD cannot tell which it is, so they need true or false.
    enabled: auto
    existingSecret: ""
    # Key names in the Secret. Defaults: tls.crt, tls.key and (except with existingSecret) ca.crt.
    # If there is no CA, the chart's clients trust the public CAs.
    certFilename: ""
    certKeyFilename: ""
    caFilename: ""
    # Require a client certificate signed by the CA.
    clientCertAuth: false
    # Additional DNS names for a certificate that the chart or cert-manager creates.
    extraHosts: []
    certManager:
      # For example {kind: ClusterIssuer, name: internal}. It must write ca.crt into the Secret.
      issuerRef: {}
  # Bitnami's equivalents. They override auth.tls if secureTransport is true.
  client:
    secureTransport: false
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ""
    enableAuthentication: false

service:
  type: ClusterIP
  annotations: {}
  # Pods always listen on 2379, 2380 and 2381. Only the per-pod Services expose the last two.
  ports:
    client: 2379
    peer: 2380
    metrics: 2381

persistence:
  # If false, a member loses its data when its pod is deleted, and resyncs from the others.
  enabled: true
  size: 8Gi
  # Default: the cluster's default StorageClass. Use "-" for none.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  annotations: {}
  labels: {}
  selector: {}

backup:
  # s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH.
  to: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT.
  existingSecret: ""
  # A Secret whose `backup-key` entry encrypts the backup. Keep a copy outside of Kubernetes.
  encryptionSecret: ""
  interval: 6h
  retention: 168h
  # Restore from the backup automatically if all volumes are lost.
  restoreIfEmpty: false

# Initialize a new release from another release's backup, which is not modified. Uses the Secrets
# under `backup`. Ignored if the cluster already has data.
restore:
  from: ""
  # A revision, or a time such as "2026-12-24T18:30:00Z".
  at: ""
  # An ID that `quorate restore --list` prints. Default: the latest timeline.
  timeline: ""
  # keep or omit the keys with a lease or TTL, such as locks. Required if there are any.
  leasedKeys: ""
  # The time that gives the first revision; valid for a day. Default: when the chart is rendered.
  requestedAt: ""

# A Job that copies a running etcd with `quorate migrate`.
migration:
  # Comma-separated etcd client URLs.
  from: ""
  # copy, then cutOver, then confirmSwitch. abort lets etcd accept writes again.
  step: copy
  # Timeout for each step after the copy.
  timeout: 1h
  # A Secret with etcd's root password, if etcd has authentication enabled.
  existingSecret: ""
  existingSecretPasswordKey: etcd-root-password
  # Copy etcd's users and roles. They are copied before any keys; until then, the empty cluster has
  # no password. The password in auth.rbac must match etcd's root password.
  copyUsers: false
  # A Secret that is mounted at /etc/quorate/from, for --from-cacert and the like.
  tlsSecret: ""
  extraArgs: []

metrics:
  # serviceMonitor and prometheusRule require the Prometheus Operator.
  serviceMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}
  prometheusRule:
    enabled: false
    additionalLabels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}

# Web console access: off, read or write.
console: read
autoCompactionMode: ""
autoCompactionRetention: ""
# Additional settings, such as [{name: ETCD_QUOTA_BACKEND_BYTES, value: "8589934592"}].
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []

# If stopping would break quorum, a member delays shutdown for up to this period minus 10s.
terminationGracePeriodSeconds: 60
# How long `helm upgrade` waits for members to be removed.
resizeTimeout: 4m

updateStrategy:
  # With OnDelete, an upgrade replaces only the pods that rollout.repair deletes.
  type: RollingUpdate
# Each of these has a Role for the members' pods.
rollout:
  # A Deployment replaces outdated pods one at a time, and never breaks quorum. If false, Kubernetes
  # replaces them regardless of quorum, which without persistence can delete all data.
  guard: true
  # A Job deletes unready pods that have an outdated template and a persistent volume.
  repair: true

# Settings for all Job pods, the rollout pod and the `helm test` pod.
jobs:
  # Job timeout, unless resizeTimeout or migration.timeout applies. Kubernetes terminates the Job
  # 50s later, even if it never started. Keep the total below Helm's --timeout.
  timeout: 4m
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # For example, to disable service mesh sidecar injection.
  podAnnotations: {}
  podLabels: {}

# Restricts the peer port to members and replicas.
networkPolicy:
  enabled: false
  # If false, clients must be in this namespace, with the label NAME-client: "true".
  allowExternal: true
  # Sources allowed to scrape metrics, in NetworkPolicy `from` syntax. Default: all.
  metricsFrom: []
  extraIngress: []

# Lets a drain evict only one member at a time.
pdb:
  create: true
# soft prefers different nodes for the members, hard requires them. `affinity` overrides this.
podAntiAffinityPreset: soft
# The same for zones. `topologySpreadConstraints` overrides this.
zoneSpreadPreset: soft
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}
podLabels: {}
resources:
  requests: {cpu: 100m, memory: 256Mi}

startupProbe: {enabled: true, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 1800}
livenessProbe: {enabled: true, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
readinessProbe: {enabled: true, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 3}

# On OpenShift, which assigns the user, set podSecurityContext.enabled to false.
podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  enabled: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
