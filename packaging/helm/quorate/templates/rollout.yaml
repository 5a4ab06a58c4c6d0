{{- /* What replaces pods without breaking the quorum. See "Upgrades" in docs/chart.md. */ -}}

{{- /* A service account that reaches only the members' pods. Takes the context and a suffix. */ -}}
{{- define "quorate.rolloutAccount" }}
{{- $ := first . }}
{{- $name := include "quorate.fullname" $ }}
{{- $account := print $name (last .) | quote }}
{{- $metadata := include "quorate.metadata" . | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, delete]
    resourceNames:
      {{- range until (int $.Values.replicaCount) }}
      - "{{ $name }}-{{ . }}"
      {{- end }}
      {{- range until (int $.Values.readReplicas) }}
      - "{{ $name }}-replica-{{ . }}"
      {{- end }}
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames: [{{ quote $name }}, "{{ $name }}-replica"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $account }}}
subjects: [{kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote $.Release.Namespace }}}]
{{- end }}

{{- define "quorate.repairJob" -}}
{{- $name := include "quorate.fullname" . -}}
{{ include "quorate.deadline" .Values.jobs.timeout }}
{{- /* Nothing would start the repair again after an eviction. The deadline still ends it. */}}
backoffLimit: 20
template:
  {{- include "quorate.jobPod" (list . "repair" (print $name "-repair")) | nindent 2 }}
    restartPolicy: Never
    containers:
      - name: repair
        {{- include "quorate.jobContainer" . | nindent 8 }}
        command: [quoratectl, cluster, rollout, repair]
        args:
          - {{ quote $name }}
          - {{ quote .Values.replicaCount }}
          - --timeout={{ .Values.jobs.timeout }}
{{- end }}

{{- if and .Values.rollout.guard (ne .Values.updateStrategy.type "OnDelete") }}
{{- $name := include "quorate.fullname" . }}
{{- include "quorate.rolloutAccount" (list . "-rollout") }}
{{- /* Not a Job: `kubectl rollout restart` and post-renderers would start none. */}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorate.metadata" (list . "-rollout") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  # No deadline: it is unready for as long as the rollout takes.
  progressDeadlineSeconds: 2147483647
  selector:
    matchLabels:
      {{- include "quorate.instanceLabels" . | nindent 6 }}
      app.kubernetes.io/component: rollout
  template:
    {{- include "quorate.jobPod" (list . "rollout" (print $name "-rollout")) | nindent 4 }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: rollout
          {{- include "quorate.jobContainer" . | nindent 10 }}
          command: [quoratectl, cluster, rollout, run]
          args: [{{ quote $name }}, {{ quote .Values.replicaCount }}]
          # Helm's --wait ignores a StatefulSet with OnDelete, so it waits for this pod instead.
          # These variables make sure that the pod is new, and so unready, after each change.
          env:
            - {name: POD_CHECKSUM, value: {{ include "quorate.checksum" . | quote }}}
            - {name: READ_REPLICAS, value: {{ quote .Values.readReplicas }}}
          readinessProbe:
            exec:
              command: [quoratectl, cluster, rollout, status, {{ quote $name }}, --timeout=0s]
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 1
{{- end }}

{{- if and .Values.rollout.repair .Values.persistence.enabled }}
{{- include "quorate.rolloutAccount" (list . "-repair") }}
{{- /*
Not a hook: with --wait, as in Flux and Argo CD, that would run only once the pods are ready. A new
name starts a new Job. In Argo CD, the revision is always 1.
*/}}
{{- $spec := include "quorate.repairJob" . }}
{{- $id := print .Release.Revision (include "quorate.checksum" .) $spec | sha256sum | trunc 8 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . (print "-repair-" $id)) | nindent 2 }}
    app.kubernetes.io/component: repair
spec:
  {{- $spec | nindent 2 }}
{{- end }}
