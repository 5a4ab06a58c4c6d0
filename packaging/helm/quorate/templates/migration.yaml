{{- define "quorate.migrationPod" -}}
{{- $migration := .Values.migration }}
{{- $tls := include "quorate.tls" . | fromYaml }}
{{- $actions := dict "cutOver" "--cut-over" "confirmSwitch" "--confirm-switch" "abort" "--abort" -}}
{{ include "quorate.jobPod" (list . "migration") }}
  restartPolicy: OnFailure
  containers:
    - name: migrate
      {{- include "quorate.jobContainer" . | nindent 6 }}
      command:
        - quorate
        - migrate
        - {{ print "--from=" $migration.from | quote }}
        # Not the Service for clients: members are not ready while their copy is incomplete.
        - --to=$(MEMBER_URLS)
        {{- with get $actions $migration.step }}
        - {{ . }}
        {{- end }}
        {{- if $migration.existingSecret }}
        - --from-user=root
        - --from-password-file=/etc/quorate/from-login/password
        {{- end }}
        {{- if not $migration.copyUsers }}
        - --without-auth
        {{- end }}
        {{- if $tls.ca }}
        - --to-cacert=$(ETCDCTL_CACERT)
        {{- end }}
        {{- if $tls.clientCertAuth }}
        - --to-cert=$(ETCDCTL_CERT)
        - --to-key=$(ETCDCTL_KEY)
        {{- end }}
        {{- range $migration.extraArgs }}
        - {{ quote . }}
        {{- end }}
      envFrom:
        - configMapRef: {name: "{{ include "quorate.fullname" . }}-members"}
      env:
        - {name: TMPDIR, value: /tmp}
        {{- include "quorate.clientEnv" . | indent 8 }}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
        {{- if $tls }}
        - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
        {{- end }}
        {{- if $migration.tlsSecret }}
        - {name: from, mountPath: /etc/quorate/from, readOnly: true}
        {{- end }}
        {{- if $migration.existingSecret }}
        - {name: from-login, mountPath: /etc/quorate/from-login, readOnly: true}
        {{- end }}
  volumes:
    - {name: tmp, emptyDir: {}}
    {{- with $tls }}
    - {name: tls, secret: {secretName: {{ quote .name }}}}
    {{- end }}
    {{- with $migration.tlsSecret }}
    - {name: from, secret: {secretName: {{ quote . }}}}
    {{- end }}
    {{- with $migration.existingSecret }}
    - name: from-login
      secret:
        secretName: {{ quote . }}
        items: [{key: {{ quote $migration.existingSecretPasswordKey }}, path: password}]
    {{- end }}
{{- end }}

{{- if .Values.migration.from }}
{{- /*
Each change of the values under `migration` gives the Job another name, and so replaces it. The pod
of a Job cannot be changed, so a Job that exists keeps its pod, whatever happens to other values.
*/}}
{{- $suffix := print "-migration-" (omit .Values.migration "timeout" | toJson | sha256sum | trunc 6) }}
{{- $job := lookup "batch/v1" "Job" .Release.Namespace (print (include "quorate.fullname" .) $suffix) }}
{{- $pod := dig "metadata" "annotations" "quorate/pod" (include "quorate.migrationPod" .) $job }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . $suffix) | nindent 2 }}
    app.kubernetes.io/component: migration
  annotations:
    quorate/pod: {{ toJson $pod }}
spec:
  # The copy runs until the next step. Each attempt of a cut-over interrupts the writes to etcd.
  backoffLimit: {{ eq .Values.migration.step "copy" | ternary 1000 3 }}
  {{- if ne .Values.migration.step "copy" }}
  {{- include "quorate.deadline" .Values.migration.timeout | nindent 2 }}
  {{- end }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}
