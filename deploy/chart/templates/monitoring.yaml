{{- $name := include "queen.name" . }}
{{- $labels := merge (include "queen.labels" . | fromYaml) .Values.monitoring.labels }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "queen.brokerLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics/prometheus
      interval: 15s
      authorization:
        credentials:
          name: {{ quote .Values.monitoring.existingSecret }}
          key: token
      # A pod keeps its name across restarts, but not its address.
      relabelings:
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
      {{- with .Values.tls.clients }}
      {{- if .existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
        {{- if .privateCA }}
        ca:
          secret:
            name: {{ quote .existingSecret }}
            key: ca.crt
        {{- end }}
      {{- end }}
      {{- end }}
---
# A pod that has no address is not scraped, so the alerts about failed scrapes do not see it.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}-pods
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  groups:
    - name: queen-pods
      rules:
        - alert: QueenPodMissing
          {{- $up := printf `up{job="%s/%s"}` .Release.Namespace $name }}
          expr: count by (job) ({{ $up }}) < {{ .Values.replicas }} or absent({{ $up }})
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Fewer than {{ .Values.replicas }} pods of {{ $name }} have started.
            description: Look for pending pods. Do not stop another node until they run.
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels:
    {{- include "queen.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  queen.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
