{{- /* The rules between values, which the schema cannot express. This creates no object. */ -}}
{{- if eq (base .Values.image.repository) "etcd" }}
{{- fail (printf "%s is an image of etcd: set image.registry, image.repository and image.tag to one of Quorate" .Values.image.repository) }}
{{- end }}
{{- if gt (len (include "quorate.fullname" .)) 46 }}
{{- fail "the name is too long for the names of pods and Jobs: set fullnameOverride to at most 46 characters" }}
{{- end }}
{{- with include "quorate.tls" . | fromYaml }}
{{- if and .clientCertAuth (not .ca) }}
{{- fail "client certificates need an authority: set caFilename" }}
{{- end }}
{{- end }}
{{- if and .Values.backup.restoreIfEmpty (not .Values.backup.to) }}
{{- fail "backup.restoreIfEmpty needs backup.to" }}
{{- end }}
{{- $rbac := .Values.auth.rbac }}
{{- if and (or $rbac.rootPassword $rbac.existingSecret) $rbac.create (not (include "quorate.rootPassword" .)) }}
{{- fail "auth.rbac.enabled=false turns authentication off, but a password is set: set auth.rbac.enabled=true" }}
{{- end }}
{{- $tls := include "quorate.tls" . | fromYaml }}
{{- if and (or .Values.auth.tls.clientCertAuth .Values.auth.client.enableAuthentication) (not $tls.clientCertAuth) }}
{{- fail "client certificates would not be checked: set auth.tls.enabled with auth.tls.clientCertAuth, or auth.client.secureTransport with auth.client.enableAuthentication" }}
{{- end }}
{{- if and .Values.migration.from .Values.migration.copyUsers (not .Values.migration.existingSecret) }}
{{- fail "migration.copyUsers needs migration.existingSecret. For an etcd without users, set auth.rbac.create=false instead" }}
{{- end }}
{{- if and .Values.migration.from .Values.migration.copyUsers .Values.migration.existingSecret }}
{{- if not (and (include "quorate.rootPassword" .) (or $rbac.existingSecret $rbac.rootPassword)) }}
{{- fail "migration.copyUsers copies etcd's root: set auth.rbac.existingSecret to the Secret with its password" }}
{{- end }}
{{- end }}
{{- if (.Values.networkPolicy).enabled }}
{{- fail "this chart creates no NetworkPolicy: create your own, as docs/guide/helm.md describes, and set networkPolicy.enabled=false" }}
{{- end }}
{{- if .Values.persistence.existingClaim }}
{{- fail "persistence.existingClaim is not supported, because each member needs its own claim: remove it. To copy the data of etcd, set migration.from" }}
{{- end }}
