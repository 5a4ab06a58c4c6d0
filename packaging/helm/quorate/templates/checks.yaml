{{- /* The rules that the schema cannot express. This creates no object. */ -}}
{{- $name := include "quorate.fullname" . }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- /* Quorate's objects lack this label, also under the alias etcd. */}}
{{- $isEtcd := dig "labels" "helm.sh/chart" "" .metadata | regexMatch "^etcd-[0-9]" }}
{{- $isOfRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- /* Helm would delete one of another name. Only a parent chart can keep both. */}}
{{- if and $isEtcd (or (eq .metadata.name $name) (and $isOfRelease $.Chart.IsRoot)) }}
{{- fail (printf "StatefulSet %s is running etcd, and this release would take it offline: install Quorate under another name, with migration.from. See \"Migrate from etcd\" in docs/guide/helm.md" .metadata.name) }}
{{- end }}
{{- end }}
{{- /* The size is part of the data, and an installation has no running cluster to resize. */}}
{{- if and .Release.IsInstall .Values.persistence.enabled }}
{{- $size := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members") | dig "data" "ETCD_CLUSTER_SIZE" "0" | int }}
{{- range until $size }}
{{- if and (ne $size (int $.Values.replicaCount)) (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)) }}
{{- fail (printf "PVCs data-%s-* belong to a %d-member cluster: install with replicaCount=%d, and then change it with helm upgrade. To start an empty cluster and keep that data, install under another name" $name $size $size) }}
{{- end }}
{{- end }}
{{- end }}
{{- if eq (base .Values.image.repository) "etcd" }}
{{- fail (printf "%s is an etcd image: set image.registry, image.repository and image.tag to a Quorate image" .Values.image.repository) }}
{{- end }}
{{- if and (not .Values.auth.client.secureTransport) (not .Values.preview) (eq (include "quorate.tlsState" .) "unknown") }}
{{- $cause := include "quorate.isOnline" . | empty | ternary "without cluster access (as in helm template or Argo CD)" (printf "without the ConfigMap %s-members" $name) }}
{{- fail (printf "%s, the chart cannot tell whether an existing cluster uses TLS, and another scheme would cut off its clients: set auth.tls.enabled=true for a new cluster or one with https, and auth.tls.enabled=false for one with http. To just inspect the manifests, set preview=true" $cause) }}
{{- end }}
{{- $maxLength := empty .Values.readReplicas | ternary 46 44 }}
{{- if gt (len $name) $maxLength }}
{{- fail (printf "the name is too long for pod and Job names: set fullnameOverride to at most %d characters" $maxLength) }}
{{- end }}
{{- with include "quorate.tls" . | fromYaml }}
{{- if and .clientCertAuth (not .ca) }}
{{- fail "client certificates require a CA: set caFilename" }}
{{- end }}
{{- end }}
{{- if and .Values.backup.restoreIfEmpty (not .Values.backup.to) }}
{{- fail "backup.restoreIfEmpty needs backup.to" }}
{{- end }}
{{- $rbac := .Values.auth.rbac }}
{{- if and (or $rbac.rootPassword $rbac.existingSecret) $rbac.create (not (include "quorate.rootPassword" .)) }}
{{- fail "auth.rbac.enabled=false turns authentication off, but a password is set: set auth.rbac.enabled=true" }}
{{- end }}
{{- if and (eq (toString $rbac.enabled) "true") (not $rbac.create) }}
{{- fail "auth.rbac.create=false turns authentication off, but auth.rbac.enabled is true: set both to the same value" }}
{{- end }}
{{- /* The server drops it from its file, but clients get the password from a variable. */}}
{{- with include "quorate.rootPassword" . | fromYaml }}
{{- $password := and (not $rbac.existingSecret) $rbac.rootPassword | default (include "quorate.secretValue" (list $ .)) }}
{{- if regexMatch "[\r\n]" $password }}
{{- fail (printf "the root password has a line break, so clients could not log in: remove it from auth.rbac.rootPassword or the Secret %s" .name) }}
{{- end }}
{{- end }}
{{- $tls := include "quorate.tls" . | fromYaml }}
{{- if and (or .Values.auth.tls.clientCertAuth .Values.auth.client.enableAuthentication) (not $tls.clientCertAuth) }}
{{- fail "client certificates would not be checked: set auth.tls.enabled with auth.tls.clientCertAuth, or auth.client.secureTransport with auth.client.enableAuthentication" }}
{{- end }}
{{- if and .Values.migration.from .Values.migration.copyUsers (not .Values.migration.existingSecret) }}
{{- fail "migration.copyUsers needs migration.existingSecret. If etcd has no users, set auth.rbac.create=false instead" }}
{{- end }}
{{- if and .Values.migration.from .Values.migration.copyUsers .Values.migration.existingSecret }}
{{- if not (and (include "quorate.rootPassword" .) (or $rbac.existingSecret $rbac.rootPassword)) }}
{{- fail "migration.copyUsers copies etcd's root user: set auth.rbac.existingSecret to the Secret with its password" }}
{{- end }}
{{- end }}
{{- if ne (empty .Values.restore.from) (empty .Values.restore.at) }}
{{- fail "set restore.from and restore.at together: a backup, and a revision or a time such as 2026-12-24T18:30:00Z" }}
{{- end }}
{{- if and .Values.restore.from (eq (clean .Values.restore.from) (.Values.backup.to | default "" | clean)) }}
{{- fail "restore.from creates a separate cluster: use another backup.to location, or unset it" }}
{{- end }}
{{- /* A drill that copies the values of a release would repeat its step on the real etcd. */}}
{{- if and .Values.restore.from .Values.migration.from }}
{{- fail "restore.from and migration.from are mutually exclusive: set only one of them" }}
{{- end }}
{{- range list $name (print $name "-replica") }}
{{- $size := lookup "apps/v1" "StatefulSet" $.Release.Namespace . | dig "metadata" "annotations" "quorate/volume-size" "" }}
{{- if and $size $.Values.persistence.enabled (ne $size $.Values.persistence.size) }}
{{- fail (printf "Kubernetes cannot change persistence.size=%s in the StatefulSet %s: see \"Grow the volumes\" in docs/guide/helm-runbook.md" $size .) }}
{{- end }}
{{- end }}
{{- $refusals := list }}
{{- range $path, $rule := .Files.Get "files/unsupported.yaml" | fromYaml }}
{{- $value := omit $.Values }}
{{- range splitList "." $path }}
{{- $value = get (kindIs "map" $value | ternary $value dict) . }}
{{- end }}
{{- $isSet := or $value (and (eq (toString $rule.except) "true") (eq (toString $value) "false")) }}
{{- if and $isSet (ne (toString $value) (toString $rule.except)) }}
{{- $refusals = append $refusals (printf "%s is not supported: %s" $path $rule.advice) }}
{{- end }}
{{- end }}
{{- with $refusals }}
{{- fail (join "\n" .) }}
{{- end }}
{{- if not (or .Values.preview (include "quorate.isOnline" .)) }}
{{- $missing := list }}
{{- if not .Values.joinSecret.existingSecret }}
{{- $missing = append $missing "joinSecret.existingSecret" }}
{{- end }}
{{- if and (include "quorate.rootPassword" .) (not (or $rbac.existingSecret $rbac.rootPassword)) }}
{{- $missing = append $missing "auth.rbac.existingSecret" }}
{{- end }}
{{- if eq (toString $tls.source) "chart" }}
{{- $missing = append $missing (print "auth." (.Values.auth.client.secureTransport | ternary "client" "tls") ".existingSecret") }}
{{- end }}
{{- with $missing }}
{{- fail (printf "without cluster access (as in helm template or Argo CD), every render would regenerate the secrets: set %s. To just inspect the manifests, set preview=true" (join " and " .)) }}
{{- end }}
{{- end }}
{{- /* Nothing shows the size of the running cluster, or whether the resize hook will run. */}}
{{- if not (or .Values.preview (include "quorate.isOnline" .) (eq (int .Values.replicaCount) (int .Values.confirmedReplicaCount))) }}
{{- $size := int .Values.replicaCount }}
{{- fail (printf "without cluster access (as in helm template or Argo CD), the chart cannot make sure that members are removed before their pods, which would cost the quorum. If you are scaling down, first run `kubectl exec %s-0 -- quoratectl cluster resize %d` until it succeeds. Then set confirmedReplicaCount=%d" $name $size $size) }}
{{- end }}
