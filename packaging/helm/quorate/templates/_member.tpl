{{/*
The pod template of the members, or of the replicas. Nothing in it may depend on replicaCount.
Without a checksum in the context, it is the text of which quorate.checksum is taken.
*/}}
{{- define "quorate.memberPod" }}
{{- $name := include "quorate.fullname" . }}
{{- $scheme := include "quorate.scheme" . }}
{{- $host := print "$(ETCD_NAME)." (include "quorate.domain" .) }}
{{- $clientPort := include "quorate.clientPort" . }}
{{- $peerPort := include "quorate.peerPort" . }}
{{- /* A replica needs no Service of its own: it opens the connections to the members. */}}
{{- if .isReplica }}
{{- $host = print "$(ETCD_NAME)." $name "-replica-headless." (include "quorate.domain" .) }}
{{- $clientPort = "2379" }}
{{- $peerPort = "2380" }}
{{- end }}
{{- $tls := include "quorate.tls" . | fromYaml }}
{{- $join := include "quorate.joinSecret" . | fromYaml }}
{{- $password := include "quorate.rootPassword" . | fromYaml }}
{{- $backup := .Values.backup }}
{{- $settings := dict
  "ETCD_DATA_DIR" "/var/lib/quorate/data"
  "ETCD_JOIN_SECRET_FILE" "/etc/quorate/secrets/join-secret"
  "ETCD_LISTEN_CLIENT_URLS" (print $scheme "://0.0.0.0:2379")
  "ETCD_LISTEN_METRICS_URLS" "http://0.0.0.0:2381"
  "ETCD_ADVERTISE_CLIENT_URLS" (print $scheme "://" $host ":" $clientPort)
  "ETCD_INITIAL_ADVERTISE_PEER_URLS" (print "https://" $host ":" $peerPort)
  "ETCD_SHUTDOWN_WAIT" (print (sub .Values.terminationGracePeriodSeconds 10) "s")
  "ETCD_REPLICA" (.isReplica | default false)
  "ETCD_CONSOLE" (include "quorate.console" .)
  "ETCD_AUTO_COMPACTION_MODE" .Values.autoCompactionMode
  "ETCD_AUTO_COMPACTION_RETENTION" (toJson .Values.autoCompactionRetention | trimAll "\"")
  "ETCDCTL_ENDPOINTS" (print $scheme "://" (empty $tls | ternary "127.0.0.1:2379" (print $host ":" $clientPort)))
}}
{{- /* `quorate migrate` does not replace users that the cluster has created itself. */}}
{{- if and $password (not (and .Values.migration.from .Values.migration.copyUsers)) }}
{{- $_ := set $settings "ETCD_ROOT_PASSWORD_FILE" "/etc/quorate/secrets/root-password" }}
{{- else }}
{{- $_ := set $settings "ETCD_ALLOW_UNAUTHENTICATED" "true" }}
{{- end }}
{{- with $tls }}
{{- $_ := set $settings "ETCD_CERT_FILE" (print "/etc/quorate/tls/" .cert) }}
{{- $_ := set $settings "ETCD_KEY_FILE" (print "/etc/quorate/tls/" .key) }}
{{- if .clientCertAuth }}
{{- $_ := set $settings "ETCD_CLIENT_CERT_AUTH" "true" }}
{{- $_ := set $settings "ETCD_TRUSTED_CA_FILE" (print "/etc/quorate/tls/" .ca) }}
{{- end }}
{{- end }}
{{- if $backup.to }}
{{- $_ := set $settings "ETCD_BACKUP_TO" $backup.to }}
{{- $_ := set $settings "ETCD_BACKUP_INTERVAL" $backup.interval }}
{{- $_ := set $settings "ETCD_BACKUP_RETENTION" $backup.retention }}
{{- $_ := set $settings "ETCD_RESTORE_IF_EMPTY" (toString $backup.restoreIfEmpty) }}
{{- end }}
{{- if .Values.restore.from }}
{{- $_ := set $settings "ETCD_RESTORE_FROM" .Values.restore.from }}
{{- $_ := set $settings "ETCD_RESTORE_AT" (toJson .Values.restore.at | trimAll "\"") }}
{{- /* Stored, because the pod and its checksum must have the same time. */}}
{{- if not .Values.restore.requestedAt }}
{{- $_ := set .Values.restore "requestedAt" (dateInZone "2006-01-02T15:04:05Z" now "UTC") }}
{{- end }}
{{- $_ := set $settings "ETCD_RESTORE_REQUESTED_AT" .Values.restore.requestedAt }}
{{- with .Values.restore.leasedKeys }}
{{- $_ := set $settings "ETCD_RESTORE_LEASED_KEYS" . }}
{{- end }}
{{- with .Values.restore.timeline }}
{{- $_ := set $settings "ETCD_RESTORE_TIMELINE" (toString .) }}
{{- end }}
{{- end }}
{{- $usesBackup := or $backup.to .Values.restore.from }}
{{- if and $usesBackup $backup.encryptionSecret }}
{{- $_ := set $settings "ETCD_BACKUP_KEY_FILE" "/etc/quorate/secrets/backup-key" }}
{{- end }}
{{- range .Values.extraEnvVars }}
{{- $_ := unset $settings .name }}
{{- end }}
metadata:
  labels: {{ merge (include "quorate.selector" . | fromYaml) .Values.podLabels | toJson }}
  annotations: {{ merge (dict "quorate/checksum" (.checksum | default "")) .Values.podAnnotations | toJson }}
spec:
  automountServiceAccountToken: false
  {{- include "quorate.pod" . | nindent 2 }}
  terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
  {{- range $key := list "serviceAccountName" "topologySpreadConstraints" "affinity" }}
  {{- with get $.Values $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- $members := dict "matchLabels" (include "quorate.selector" . | fromYaml) }}
  {{- if and .Values.zoneSpreadPreset (not .Values.topologySpreadConstraints) }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ eq .Values.zoneSpreadPreset "hard" | ternary "DoNotSchedule" "ScheduleAnyway" }}
      labelSelector: {{ toJson $members }}
  {{- end }}
  {{- if and .Values.podAntiAffinityPreset (not .Values.affinity) }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
  affinity:
    podAntiAffinity:
      {{- if eq .Values.podAntiAffinityPreset "hard" }}
      requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 100, podAffinityTerm: {{ toJson $term }}}
      {{- end }}
  {{- end }}
  containers:
    - name: quorate
      {{- include "quorate.container" . | nindent 6 }}
      resources: {{ toJson .Values.resources }}
      command: [quorate]
      terminationMessagePolicy: FallbackToLogsOnError
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      envFrom:
        - configMapRef: {name: "{{ $name }}-members"}
        {{- with and $usesBackup $backup.existingSecret }}
        - secretRef: {name: {{ quote . }}}
        {{- end }}
      env:
        - name: ETCD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        {{- range $variable, $value := $settings }}
        {{- if $value }}
        - {name: {{ $variable }}, value: {{ quote $value }}}
        {{- end }}
        {{- end }}
        {{- include "quorate.clientEnv" . | indent 8 }}
        {{- range .Values.extraEnvVars }}
        - {{ toJson . }}
        {{- end }}
      {{- range $kind, $path := dict "startupProbe" "/livez" "livenessProbe" "/livez" "readinessProbe" "/readyz" }}
      {{- $probe := get $.Values $kind }}
      {{- if $probe.enabled }}
      {{ $kind }}:
        httpGet: {path: {{ $path }}, port: metrics}
        {{- omit $probe "enabled" | toYaml | nindent 8 }}
      {{- end }}
      {{- end }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/quorate}
        - {name: tmp, mountPath: /tmp}
        - {name: secrets, mountPath: /etc/quorate/secrets, readOnly: true}
        {{- if $tls }}
        - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - {name: tmp, emptyDir: {}}
    - name: secrets
      projected:
        sources:
          - secret:
              name: {{ quote $join.name }}
              items: [{key: {{ quote $join.key }}, path: join-secret}]
          {{- with $password }}
          - secret:
              name: {{ quote .name }}
              items: [{key: {{ quote .key }}, path: root-password}]
          {{- end }}
          {{- with and $usesBackup $backup.encryptionSecret }}
          - secret:
              name: {{ quote . }}
              items: [{key: backup-key, path: backup-key}]
          {{- end }}
    {{- with $tls }}
    - {name: tls, secret: {secretName: {{ quote .name }}}}
    {{- end }}
    {{- if not .Values.persistence.enabled }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/* Changes whenever an upgrade changes the pods. */}}
{{- define "quorate.checksum" -}}
{{ include "quorate.memberPod" . | fromYaml | toJson | sha256sum | trunc 16 }}
{{- end }}
