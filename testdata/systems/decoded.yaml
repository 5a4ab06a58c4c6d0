# Objects that are hard to decode, for `decoding` in kubernetes.py.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 50%}}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      automountServiceAccountToken: false
      priority: -5
      securityContext: {runAsUser: 0, supplementalGroups: [0, 4000]}
      tolerations: [{operator: Exists}]
      containers:
        - name: web
          image: web:1
          args: ["--port=80", "-", "*", "", "a: b"]
          env:
            - {name: DEBUG, value: "on"}
            - {name: MODE, valueFrom: {configMapKeyRef: {name: texts, key: word}}}
          resources: {limits: {cpu: "1", memory: 1Gi}, requests: {cpu: 100m}}
          livenessProbe: {httpGet: {port: http}}
          readinessProbe: {tcpSocket: {port: 80}}
      volumes:
        - {name: scratch, emptyDir: {}}
        - {name: texts, configMap: {name: texts}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: texts}
binaryData: {bytes: AAH/, none: ""}
data:
  word: "No"
  "on": "~"
  number: "1_000"
  octal: "0o17"
  exponent: "1e3"
  sexagesimal: "12:30"
  date: "2026-01-01"
  merge: "<<"
  comment: "a #b"
  quote: "'a'"
  document: "---"
  lines: "a\n\n  b\n"
  unfinished: "a\nb"
  indented: " a\nb\n"
  blank: "a\n\n"
  control: "a\tb\r\n\e[2J\u2028"
  kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk: a
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: gadgets.example.net}
spec:
  group: example.net
  scope: Cluster
  names: {plural: gadgets, kind: Gadget}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            ratio: {type: number, minimum: 0, maximum: 1.5, default: 0.5}
            colors: {type: array, items: {type: string, enum: [red, green]}}
            labels: {type: object, additionalProperties: {type: string}}
            anything: {type: object, additionalProperties: true}
