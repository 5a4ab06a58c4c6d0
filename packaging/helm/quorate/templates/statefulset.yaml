{{- define "quorate.statefulSet" }}
{{- $name := include "quorate.fullname" . }}
{{- $suffix := .isReplica | default false | ternary "-replica" "" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" (list . $suffix) | nindent 2 }}
  # As in the values: Kubernetes rewrites the one below, such as 1024Mi to 1Gi.
  annotations: {quorate/volume-size: {{ quote .Values.persistence.size }}}
spec:
  replicas: {{ empty $suffix | ternary .Values.replicaCount .Values.readReplicas | int }}
  serviceName: "{{ $name }}{{ $suffix }}-headless"
  # With OrderedReady, the first pod would wait for a quorum, and the second for the first.
  podManagementPolicy: Parallel
  {{- /* Kubernetes ignores the quorum, so the Deployment in rollout.yaml replaces the pods. */}}
  {{- $type := .Values.rollout.guard | ternary "OnDelete" .Values.updateStrategy.type }}
  updateStrategy:
    type: {{ $type }}
    {{- /*
    Kubernetes refuses OnDelete while rollingUpdate has its defaults. An upgrade removes them only
    if the old revision had this field and the new one omits it: server-side apply ignores null.
    */}}
    {{- if eq $type "RollingUpdate" }}
    rollingUpdate: {partition: 0}
    {{- end }}
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  template:
    {{- include "quorate.memberPod" (set (omit . "checksum") "checksum" (include "quorate.checksum" .)) | trim | nindent 4 }}
  {{- with .Values.persistence }}
  {{- if .enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .labels }}
        labels: {{ toJson . }}
        {{- end }}
        {{- with .annotations }}
        annotations: {{ toJson . }}
        {{- end }}
      spec:
        accessModes: {{ empty .accessMode | ternary .accessModes (list .accessMode) | toJson }}
        resources:
          requests: {storage: {{ quote .size }}}
        {{- with coalesce $.Values.global.storageClass .storageClass $.Values.global.defaultStorageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        {{- with .selector }}
        selector: {{ toJson . }}
        {{- end }}
  {{- end }}
  {{- end }}
{{- end }}
{{- include "quorate.statefulSet" . }}
{{- if .Values.readReplicas }}
---
{{- include "quorate.statefulSet" (set (omit . "isReplica") "isReplica" true) }}
{{- end }}
