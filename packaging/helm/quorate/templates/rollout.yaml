{{- /* Two Jobs that make a rollout respect the quorum. See "Upgrades" in docs/chart.md. */ -}}

{{- /*
A service account that reaches only the members' pods. Takes the context, a suffix of the name, the
verbs for pods, and annotations.
*/ -}}
{{- define "quorate.rolloutAccount" }}
{{- $ := first . }}
{{- $name := include "quorate.fullname" $ }}
{{- $account := print $name (index . 1) | quote }}
{{- $metadata := print (include "quorate.metadata" (list $ (index . 1))) "\nannotations: " (last . | toJson) | nindent 2 }}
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
    verbs: {{ index . 2 | toJson }}
    resourceNames:
      {{- range until (int $.Values.replicaCount) }}
      - "{{ $name }}-{{ . }}"
      {{- end }}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ quote $name }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $account }}}
subjects: [{kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote $.Release.Namespace }}}]
{{- end }}

{{- /* The spec of a Job. Takes the context, and guard or repair. */ -}}
{{- define "quorate.rolloutJob" -}}
{{- $ := first . -}}
{{- $name := include "quorate.fullname" $ -}}
{{ include "quorate.deadline" $.Values.jobs.timeout }}
{{- /* Nothing would start the repair again after an eviction. The deadline still ends it. */}}
backoffLimit: {{ eq (last .) "repair" | ternary 20 0 }}
template:
  {{- include "quorate.jobPod" (list $ (last .) (print $name "-" (last .))) | nindent 2 }}
    restartPolicy: Never
    containers:
      - name: {{ last . }}
        {{- include "quorate.jobContainer" $ | nindent 8 }}
        command: [quoratectl, cluster, rollout, {{ last . }}]
        args:
          - {{ quote $name }}
          - {{ quote $.Values.replicaCount }}
          - --timeout={{ $.Values.jobs.timeout }}
          {{- if eq (last .) "guard" }}
          - --checksum={{ include "quorate.checksum" $ }}
          {{- end }}
{{- end }}

{{- if and .Values.rollout.guard (ne .Values.updateStrategy.type "OnDelete") }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- /* The account is a hook as well: Argo CD also runs these before the first installation. */}}
{{- include "quorate.rolloutAccount" (list . "-guard" (list "get") (merge (dict "helm.sh/hook-weight" "-3") $hook)) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . "-guard") | nindent 2 }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
    # Before the hooks that change Secrets and the size.
    helm.sh/hook-weight: "-2"
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "quorate.rolloutJob" (list . "guard") | nindent 2 }}
{{- end }}

{{- if and .Values.rollout.repair .Values.persistence.enabled }}
{{- include "quorate.rolloutAccount" (list . "-repair" (list "get" "delete") dict) }}
{{- /*
Not a hook: with --wait, as in Flux and Argo CD, that would run only once the pods are ready. A new
name starts a new Job. In Argo CD, the revision is always 1.
*/}}
{{- $spec := include "quorate.rolloutJob" (list . "repair") }}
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
