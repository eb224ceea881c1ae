{{- $name := include "queen.name" . }}
{{- $ports := include "queen.clientPorts" . | fromYaml -}}
# For clients. Every ready node accepts every request. Kafka clients start here, and then connect to the pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "queen.brokerLabels" . | nindent 4 }}
    # A node that is removed from the cluster rejects pushes at once, but its pod stays ready for 15 s.
    # So an operator first removes this label from the pod.
    queen/serving: "true"
  ports:
    {{- range $port, $number := $ports }}
    - name: {{ $port }}
      port: {{ $number }}
      targetPort: {{ $port }}
    {{- end }}
---
# Gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "queen.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes have to reach each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "queen.brokerLabels" . | nindent 4 }}
  ports:
    - name: raft
      port: 7400
      targetPort: raft
{{- if .Values.networkPolicy.enabled }}
---
# Anyone may reach the ports for clients, and only other nodes the raft port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "queen.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "queen.brokerLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $ports }}
        - port: {{ . }}
        {{- end }}
    - ports:
        - port: 7400
      from:
        - podSelector:
            matchLabels:
              {{- include "queen.brokerLabels" . | nindent 14 }}
{{- end }}
