# An etcd to migrate from. It is the program of the machine, in an image that has the C library.
apiVersion: v1
kind: Secret
metadata: {name: old}
stringData: {etcd-root-password: password of etcd}
---
apiVersion: v1
kind: Service
metadata: {name: old}
spec:
  selector: {app: old}
  ports: [{port: 2379}]
---
apiVersion: apps/v1
kind: StatefulSet
# As in the release `old` of Bitnami's chart.
metadata:
  name: old
  labels: {helm.sh/chart: etcd-12.0.18}
  annotations: {meta.helm.sh/release-name: old}
spec:
  serviceName: old
  selector:
    matchLabels: {app: old}
  template:
    metadata:
      labels: {app: old}
    spec:
      securityContext: {fsGroup: 1001}
      containers:
        - name: etcd
          image: IMAGE
          command:
            - /etcd
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://old:2379
            - --bcrypt-cost=4
          readinessProbe: {tcpSocket: {port: 2379}, periodSeconds: 1}
          volumeMounts:
            - {name: program, mountPath: /etcd}
            - {name: data, mountPath: /var/lib/etcd}
      volumes: [{name: program, hostPath: {path: PROGRAM}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
