{{- if not .Values.restore.file }}
{{- $name := include "queen.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.brokerLabels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod of a new or restored cluster is ready until all have started, so they start together.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update would stop a pod while another one is down. So the Deployment in
  # rollout.yaml replaces the pods.
  updateStrategy:
    type: OnDelete
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "queen.brokerLabels" . | nindent 6 }}
  template:
    {{- include "queen.brokerPod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "queen.claimSpec" . | nindent 8 }}
---
# The list is not part of the pod template, so a change of replicas restarts no pod. A running node does not
# need the new list, because it learns the members from the log.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "queen.labels" . | nindent 4 }}
data:
  {{- $peers := list }}
  {{- range $ordinal := until (int .Values.replicas) }}
  {{- $host := printf "%s-%d.%s-peers" $name $ordinal $name }}
  {{- $peers = append $peers (printf "%d=%s:7400/%s:6632" (add1 $ordinal) $host $host) }}
  {{- end }}
  peers: {{ join "," $peers }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # Otherwise no upgrade could repair a cluster in which two pods fail to start.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "queen.brokerLabels" . | nindent 6 }}
{{- if not .Values.serviceAccount.existingName }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
