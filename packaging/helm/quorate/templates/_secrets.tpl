{{/* Which Secrets a release uses. Each template returns YAML, or nothing if there is none. */}}

{{- define "quorate.joinSecret" -}}
name: {{ .Values.joinSecret.existingSecret | default (print (include "quorate.fullname" .) "-join") | quote }}
key: {{ .Values.joinSecret.key | quote }}
{{- end }}

{{/* `enabled` is Bitnami's older name of `create`. */}}
{{- define "quorate.rootPassword" -}}
{{- $rbac := .Values.auth.rbac -}}
{{- if and $rbac.create (ne (toString $rbac.enabled) "false") -}}
name: {{ $rbac.existingSecret | default (include "quorate.fullname" .) | quote }}
key: {{ and $rbac.existingSecret $rbac.existingSecretPasswordKey | default "etcd-root-password" | quote }}
{{- end }}
{{- end }}

{{/*
The scheme of the clients of an existing cluster: http, https, none if there is no cluster, or
unknown. The ConfigMap outlives the release, and then counts as long as a volume does.
*/}}
{{- define "quorate.existingScheme" -}}
{{- $name := include "quorate.fullname" . -}}
{{- $namespace := .Release.Namespace -}}
{{- if not (include "quorate.isOnline" .) -}}
{{- and .Values.preview .Release.IsInstall | ternary "none" "unknown" -}}
{{- else -}}
{{- $urls := lookup "v1" "ConfigMap" $namespace (print $name "-members") | dig "data" "MEMBER_URLS" "" -}}
{{- $exists := or (and $urls .Release.IsUpgrade) (lookup "apps/v1" "StatefulSet" $namespace $name) -}}
{{- range until 9 -}}
{{- $exists = or $exists (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .)) -}}
{{- end -}}
{{- empty $exists | ternary "none" (regexFind "^https?" $urls | default "unknown") -}}
{{- end -}}
{{- end }}

{{/*
auth.tls.enabled as true, false or unknown. The result is stored in the values, because many
templates need it, and each `lookup` is a request.
*/}}
{{- define "quorate.tlsState" -}}
{{- $tls := .Values.auth.tls -}}
{{- if kindIs "bool" $tls.enabled -}}
{{- $tls.enabled -}}
{{- else -}}
{{- if not $tls.resolvedState -}}
{{- $states := dict "none" "true" "https" "true" "http" "false" "unknown" "unknown" -}}
{{- $_ := set $tls "resolvedState" (include "quorate.existingScheme" . | get $states) -}}
{{- end -}}
{{- $tls.resolvedState -}}
{{- end -}}
{{- end }}

{{/*
The Secret with the certificate for clients, and its keys. APISIX's chart uses auth.tls for its own
client certificate, so auth.client takes precedence.
*/}}
{{- define "quorate.tls" -}}
{{- $client := .Values.auth.client -}}
{{- $tls := $client.secureTransport | ternary $client .Values.auth.tls -}}
{{- if or $client.secureTransport (eq (include "quorate.tlsState" .) "true") -}}
clientCertAuth: {{ or $tls.clientCertAuth $tls.enableAuthentication false }}
{{- if $tls.existingSecret }}
name: {{ $tls.existingSecret | quote }}
cert: {{ $tls.certFilename | default "tls.crt" | quote }}
key: {{ $tls.certKeyFilename | default "tls.key" | quote }}
ca: {{ $tls.caFilename | quote }}
{{- else }}
name: {{ print (include "quorate.fullname" .) "-tls" | quote }}
cert: tls.crt
key: tls.key
ca: ca.crt
source: {{ empty .Values.auth.tls.certManager.issuerRef | ternary "chart" "cert-manager" }}
{{- end }}
{{- end }}
{{- end }}

{{/* The DNS names of that certificate, for all sizes, so that a resize needs no new one. */}}
{{- define "quorate.hosts" -}}
{{- $name := include "quorate.fullname" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $domain := include "quorate.domain" . -}}
{{- $hosts := list "localhost" (print "*." $name "-headless." $domain) (print "*." $name "-replica-headless." $domain) -}}
{{- range list $name (print $name "-replicas") -}}
{{- $hosts = concat $hosts (list . (print . "." $namespace) (print . "." $namespace ".svc") (print . "." $domain)) -}}
{{- end -}}
{{- range until 9 -}}
{{- $hosts = append $hosts (printf "%s-%d.%s" $name . $domain) -}}
{{- end -}}
{{- concat $hosts .Values.auth.tls.extraHosts | toJson -}}
{{- end }}

{{/* Not empty if `lookup` works. It does not in `helm template`, which Argo CD runs. */}}
{{- define "quorate.isOnline" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end }}

{{/* The value that a Secret has in the cluster, if any. Takes the context and {name, key}. */}}
{{- define "quorate.secretValue" -}}
{{- $ := first . -}}
{{- $secret := last . -}}
{{- lookup "v1" "Secret" $.Release.Namespace $secret.name | dig "data" $secret.key "" | b64dec -}}
{{- end }}

{{/* Writes keys of a Secret. Takes the context, a suffix of the name, a type and a map. */}}
{{- define "quorate.secret" -}}
{{- $ := first . }}
{{- $name := print (include "quorate.fullname" $) (index . 1) }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace $name }}
{{- /* Helm replaces the object of a hook without checking who owns it. */}}
{{- if and $old (ne (dig "metadata" "labels" "app.kubernetes.io/instance" "" $old) $.Release.Name) }}
{{- fail (printf "Secret %s does not belong to this release: pass it as an existingSecret, or set fullnameOverride" $name) }}
{{- end }}
{{- $data := $old.data | default dict }}
{{- range $key, $value := last . }}
{{- $_ := set $data $key (b64enc $value) }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: {{ index . 2 }}
metadata:
  {{- include "quorate.metadata" (list $ (index . 1)) | nindent 2 }}
  annotations:
    {{- if include "quorate.isOnline" $ }}
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    {{- else }}
    helm.sh/resource-policy: keep
    {{- end }}
data: {{ toJson $data }}
{{- end }}
