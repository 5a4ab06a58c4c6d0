{{- if .Values.tenants }}
{{- $name := include "quorate.fullname" . }}
{{- $tls := include "quorate.tls" . | fromYaml }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-tenants") | nindent 2 }}
data:
  tenants: |
    {{- range .Values.tenants }}
    {{ .name }}{{ if .open }} --open{{ end }}
    {{- /* Helm prints a large number from a file with an exponent, but not as JSON. */}}
    {{- range $limit, $value := .limits }} --{{ $limit }}={{ toJson $value | trimAll "\"" | nospace }}{{ end }}
    {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . "-tenants") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # After an installation, the cluster may still be forming.
  backoffLimit: 5
  template:
    metadata:
      labels:
        {{- include "quorate.instanceLabels" . | nindent 8 }}
        app.kubernetes.io/component: tenants
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: tenants
          {{- include "quorate.container" . | nindent 10 }}
          command: [quoratectl, tenant, apply, /etc/quorate/tenants/tenants, --command-timeout=1m]
          envFrom:
            - configMapRef: {name: "{{ $name }}-members"}
          env:
            - {name: ETCDCTL_ENDPOINTS, value: $(MEMBER_URLS)}
            {{- include "quorate.clientEnv" . | indent 12 }}
          volumeMounts:
            - {name: tenants, mountPath: /etc/quorate/tenants, readOnly: true}
            {{- if $tls }}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tenants, configMap: {name: "{{ $name }}-tenants"}}
        {{- with $tls }}
        - {name: tls, secret: {secretName: {{ quote .name }}}}
        {{- end }}
{{- end }}
