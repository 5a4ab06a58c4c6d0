{{- /* `helm test`. A pod, because `--logs` does not find those of a Job. */ -}}
{{- $pod := include "quorate.jobPod" (list . "test") | fromYaml }}
apiVersion: v1
kind: Pod
metadata:
  name: "{{ include "quorate.fullname" . }}-test"
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson $pod.metadata.labels }}
  annotations: {{ merge (dict "helm.sh/hook" "test") $pod.metadata.annotations | toJson }}
spec:
  {{- toYaml $pod.spec | nindent 2 }}
  {{- include "quorate.deadline" .Values.jobs.timeout | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "quorate.jobContainer" . | nindent 6 }}
      command: [quoratectl, status]
      envFrom:
        - configMapRef: {name: "{{ include "quorate.fullname" . }}-members"}
      env:
        - {name: ETCDCTL_ENDPOINTS, value: $(MEMBER_URLS)}
        {{- include "quorate.clientEnv" . | indent 8 }}
  {{- with include "quorate.tls" . | fromYaml }}
      volumeMounts:
        - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
  volumes:
    - {name: tls, secret: {secretName: {{ quote .name }}}}
  {{- end }}
