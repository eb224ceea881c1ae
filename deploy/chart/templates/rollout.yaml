{{- if not .Values.restore.file }}
{{- $statefulSet := include "queen.name" . }}
{{- $name := print $statefulSet "-rollout" }}
{{- $pods := list }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $statefulSet $ordinal) }}
{{- end }}
# Evicts the outdated pods of the StatefulSet one at a time, and is ready when all pods are current and ready.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
spec:
  # The old pod ends first. So if the new image cannot be pulled, no broker is stopped.
  strategy:
    type: Recreate
  progressDeadlineSeconds: 3600
  selector:
    matchLabels:
      {{- include "queen.labels" . | nindent 6 }}
      app.kubernetes.io/component: rollout
  template:
    metadata:
      labels:
        {{- include "queen.labels" . | nindent 8 }}
        app.kubernetes.io/component: rollout
      annotations:
        # A new pod starts unready, so whoever waits for this Deployment waits for the brokers.
        checksum/brokers: {{ include "queen.brokerPod" . | sha256sum }}
    spec:
      {{- include "queen.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: rollout
          {{- include "queen.container" . | nindent 10 }}
          args: [rollout, {{ $statefulSet }}]
          readinessProbe:
            httpGet:
              port: 8080
            periodSeconds: 3
            failureThreshold: 1
          resources:
            requests:
              cpu: 10m
            limits:
              memory: 128Mi
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $statefulSet }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{ toJson $pods }}
    verbs: [get]
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: {{ toJson $pods }}
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
