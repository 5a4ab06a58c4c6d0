{{/* Names, labels and addresses. */}}

{{/*
The usual name of a release's objects. APISIX's chart calls this template on its subchart, to find
the Secret with the password. Template names are global, so it must suit any chart.
*/}}
{{- define "common.names.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name -}}
{{- $joined := contains $name .Release.Name | ternary .Release.Name (print .Release.Name "-" $name) -}}
{{- .Values.fullnameOverride | default $joined | trunc 63 | trimSuffix "-" -}}
{{- end }}

{{- define "quorate.fullname" -}}
{{- include "common.names.fullname" . -}}
{{- end }}

{{- define "quorate.instanceLabels" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/*
Selects the members, and neither the pods of Jobs nor those of an etcd beside them. With isReplica in
the context, it selects the read replicas.
*/}}
{{- define "quorate.selector" -}}
{{ include "quorate.instanceLabels" . }}
app.kubernetes.io/component: {{ .isReplica | default false | ternary "replica" "member" }}
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.instanceLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service | quote }}
{{- end }}

{{/* The metadata of an object. Takes the context and a suffix of the name. */}}
{{- define "quorate.metadata" -}}
{{- $ := first . -}}
name: {{ print (include "quorate.fullname" $) (last .) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "quorate.labels" $ | nindent 2 }}
{{- end }}

{{- define "quorate.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Parent charts still set the names that Bitnami's chart had before service.ports. */}}
{{- define "quorate.clientPort" -}}
{{ .Values.service.port | default .Values.service.ports.client | int }}
{{- end }}

{{- define "quorate.peerPort" -}}
{{ .Values.service.peerPort | default .Values.service.ports.peer | int }}
{{- end }}

{{- define "quorate.scheme" -}}
{{ include "quorate.tls" . | empty | ternary "http" "https" }}
{{- end }}

{{/* Without quotes, `off` is `false` in YAML. */}}
{{- define "quorate.console" -}}
{{ .Values.console | default "off" }}
{{- end }}

{{/* The label `job` in Prometheus. The alerts and the dashboard look for "quorate" in it. */}}
{{- define "quorate.prometheusJob" -}}
quorate/{{ .Release.Namespace }}/{{ include "quorate.fullname" . }}
{{- end }}
