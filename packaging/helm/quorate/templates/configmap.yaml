{{- /*
The settings that depend on the size. They are not in the template of the pods, so a resize restarts
none: a server reads them only at its start, and running members know each other from their data.
*/ -}}
{{- $name := include "quorate.fullname" . }}
{{- $peers := list }}
{{- $clients := list }}
{{- range until (int .Values.replicaCount) }}
{{- $host := printf "%s-%d.%s" $name . (include "quorate.domain" $) }}
{{- $peers = append $peers (print $host ":" (include "quorate.peerPort" $)) }}
{{- $clients = append $clients (print (include "quorate.scheme" $) "://" $host ":" (include "quorate.clientPort" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-members") | nindent 2 }}
  # Records the size of the cluster on the volumes, for the next installation.
  annotations: {helm.sh/resource-policy: keep}
data:
  ETCD_CLUSTER_SIZE: {{ .Values.replicaCount | quote }}
  ETCD_JOIN: {{ join "," $peers | quote }}
  # For the Jobs.
  MEMBER_URLS: {{ join "," $clients | quote }}
