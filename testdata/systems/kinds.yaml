# The required fields of Kubernetes' built-in kinds. The other kinds need only a name.
Pod: {spec: &pod {containers: [{name: c, image: none}]}}
PodTemplate: {template: &template {metadata: {labels: {a: b}}, spec: *pod}}
ReplicationController: {spec: {selector: {a: b}, template: *template}}
DaemonSet: &workload {spec: {selector: {matchLabels: {a: b}}, template: *template}}
Deployment: *workload
ReplicaSet: *workload
StatefulSet: *workload
Job: &job {spec: {template: {spec: {<<: *pod, restartPolicy: Never}}}}
CronJob: {spec: {schedule: "@yearly", jobTemplate: *job}}
ControllerRevision: {revision: 1, data: {a: b}}
HorizontalPodAutoscaler: {spec: {maxReplicas: 1, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}
Event:
  involvedObject: &subject {kind: Pod, name: a, namespace: kinds}
  regarding: *subject
  eventTime: "2026-01-01T00:00:00.000000Z"
  reportingComponent: example.com/test
  reportingController: example.com/test
  reportingInstance: a
  action: Test
  reason: Test
  type: Normal
Service: {spec: {ports: [{port: 80}]}}
EndpointSlice: {addressType: IPv4}
Ingress: {spec: {defaultBackend: {service: {name: a, port: {number: 80}}}}}
IngressClass: {spec: {controller: example.com/test}}
IPAddress: {metadata: {name: 10.97.0.1}, spec: {parentRef: {resource: pods, name: a}}}
ServiceCIDR: {spec: {cidrs: [10.98.0.0/24]}}
PersistentVolume: {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /a}}}
PersistentVolumeClaim: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
StorageClass: {provisioner: example.com/test}
CSIStorageCapacity: {storageClassName: a}
VolumeAttachment: {spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}}
VolumeAttributesClass: {driverName: a, parameters: {a: b}}
RoleBinding: &binding {roleRef: {kind: ClusterRole, name: view}}
ClusterRoleBinding: *binding
CertificateSigningRequest: {spec: {signerName: example.com/test, usages: [client auth]}}
RuntimeClass: {handler: a}
FlowSchema: {spec: {priorityLevelConfiguration: {name: global-default}}}
PriorityLevelConfiguration: {spec: {type: Limited, limited: {limitResponse: {type: Reject}}}}
ResourceSlice: {spec: {driver: example.com, allNodes: true, pool: {name: a, resourceSliceCount: 1}}}
ValidatingAdmissionPolicy:
  spec:
    matchConstraints: &constraints {resourceRules: [{apiGroups: [a], apiVersions: [v1], operations: [CREATE], resources: [a]}]}
    validations: [{expression: "true"}]
ValidatingAdmissionPolicyBinding: {spec: {policyName: none, validationActions: [Audit]}}
MutatingAdmissionPolicy:
  spec:
    matchConstraints: *constraints
    mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "remove", path: "/a"}]'}}]
    reinvocationPolicy: Never
MutatingAdmissionPolicyBinding: {spec: {policyName: none}}
APIService:
  metadata: {name: v1.other.example.com}
  spec: {group: other.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
CustomResourceDefinition:
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Cluster
    names: {plural: widgets, kind: Widget}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
