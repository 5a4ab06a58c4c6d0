{{- /*
Volumes outlive a release and are not rolled back, so the same holds for the secrets that belong to
their data: hooks create them, and only if they are missing.
*/ -}}
{{- if not .Values.joinSecret.existingSecret }}
{{- $secret := include "quorate.joinSecret" . | fromYaml }}
{{- if not (include "quorate.secretValue" (list . $secret)) }}
{{- include "quorate.secret" (list . "-join" "Opaque" (dict $secret.key (randAlphaNum 43))) }}
{{- end }}
{{- end }}

{{- $password := include "quorate.rootPassword" . | fromYaml }}
{{- if and $password (not .Values.auth.rbac.existingSecret) }}
{{- $old := include "quorate.secretValue" (list . $password) }}
{{- $new := coalesce .Values.auth.rbac.rootPassword $old (randAlphaNum 43) }}
{{- if ne $new $old }}
{{- include "quorate.secret" (list . "" "Opaque" (dict $password.key $new)) }}
{{- end }}
{{- end }}

{{- $tls := include "quorate.tls" . | fromYaml }}
{{- $hosts := include "quorate.hosts" . | fromJsonArray }}
{{- if eq (toString $tls.source) "chart" }}
{{- if not (include "quorate.secretValue" (list . $tls)) }}
{{- $authority := genCA "Quorate CA" 3650 }}
{{- $certificate := genSignedCert "quorate-member" (list "127.0.0.1") $hosts 3650 $authority }}
{{- $files := dict "ca.crt" $authority.Cert "tls.crt" $certificate.Cert "tls.key" $certificate.Key }}
{{- include "quorate.secret" (list . "-tls" "kubernetes.io/tls" $files) }}
{{- end }}
{{- else if $tls.source }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ quote $tls.name }}
  issuerRef: {{ toJson .Values.auth.tls.certManager.issuerRef }}
  commonName: quorate-member
  dnsNames: {{ toJson $hosts }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, key encipherment, server auth, client auth]
{{- end }}
