{{/* What the pods of members and Jobs have in common. */}}

{{- define "quorate.pod" -}}
# Otherwise a Service called etcd would set variables that begin with ETCD_.
enableServiceLinks: false
{{- if (.Values.podSecurityContext).enabled }}
securityContext: {{ omit .Values.podSecurityContext "enabled" | toJson }}
{{- end }}
{{- with concat (.Values.global.imagePullSecrets | default list) .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "map" . | ternary . (dict "name" .) | toJson }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.container" -}}
{{- $image := .Values.image -}}
{{- $repository := $image.repository -}}
{{- with .Values.global.imageRegistry | default $image.registry -}}
{{- $repository = print . "/" (trimPrefix "localhost/" $repository) -}}
{{- end -}}
image: {{ print $repository ":" ($image.tag | default .Chart.AppVersion) (empty $image.digest | ternary "" (print "@" $image.digest)) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- if (.Values.containerSecurityContext).enabled }}
securityContext: {{ omit .Values.containerSecurityContext "enabled" | toJson }}
{{- end }}
{{- end }}

{{/*
The metadata and the start of the spec of a pod that is no member. Takes the context, the component,
and a service account if the pod calls Kubernetes.
*/}}
{{- define "quorate.jobPod" -}}
{{- $ := first . -}}
{{- $labels := set (include "quorate.instanceLabels" $ | fromYaml) "app.kubernetes.io/component" (index . 1) -}}
metadata:
  labels: {{ merge $labels $.Values.jobs.podLabels | toJson }}
  annotations: {{ toJson $.Values.jobs.podAnnotations }}
spec:
  automountServiceAccountToken: {{ eq (len .) 3 }}
  {{- if eq (len .) 3 }}
  serviceAccountName: {{ last . | quote }}
  {{- end }}
  {{- include "quorate.pod" $ | nindent 2 }}
{{- end }}

{{- define "quorate.jobContainer" -}}
{{ include "quorate.container" . }}
resources: {{ toJson .Values.jobs.resources }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/*
Ends a Job that cannot start, so that it does not run long after its upgrade has failed. Takes the
timeout of its command, and adds time to start the pod.
*/}}
{{- define "quorate.deadline" -}}
activeDeadlineSeconds: {{ mustToDate "2006Z07" "1970Z" | mustDateModify . | unixEpoch | add 50 }}
{{- end }}

{{/*
The variables with which quoratectl logs in as root. The Secret is optional, because a hook runs
before the upgrade that creates it.
*/}}
{{- define "quorate.loginEnv" -}}
{{- with include "quorate.rootPassword" . | fromYaml }}
- name: ROOT_PASSWORD
  valueFrom:
    secretKeyRef: {{ set . "optional" true | toJson }}
- {name: ETCDCTL_USER, value: "root:$(ROOT_PASSWORD)"}
{{- end }}
{{- end }}

{{/* The variables that name quoratectl's files for TLS, as a map. */}}
{{- define "quorate.clientFiles" -}}
{{- with include "quorate.tls" . | fromYaml }}
{{- if .ca }}
ETCDCTL_CACERT: "/etc/quorate/tls/{{ .ca }}"
{{- end }}
{{- if .clientCertAuth }}
ETCDCTL_CERT: "/etc/quorate/tls/{{ .cert }}"
ETCDCTL_KEY: "/etc/quorate/tls/{{ .key }}"
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.clientEnv" -}}
{{- include "quorate.loginEnv" . }}
{{- range $variable, $file := include "quorate.clientFiles" . | fromYaml }}
- {name: {{ $variable }}, value: {{ quote $file }}}
{{- end }}
{{- end }}
