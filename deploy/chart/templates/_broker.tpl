{{/* The pod template of the brokers. It must not depend on .Values.replicas, or scaling would restart them. */}}
{{- define "queen.brokerPod" -}}
{{- $name := include "queen.name" . }}
{{- $scheme := .Values.tls.clients.existingSecret | empty | ternary "HTTP" "HTTPS" }}
{{- $settings := mergeOverwrite (dict "GOMEMLIMIT" (include "queen.heapLimit" .)) .Values.settings }}
{{- /* Each Secret is mounted as a directory of /etc/queen. Without subPath, a renewal reaches the pod. */}}
{{- $secrets := dict "secrets" .Values.existingSecret "bucket" .Values.bucket.existingSecret }}
{{- $_ := set $secrets "tls" .Values.tls.clients.existingSecret }}
{{- $_ := set $secrets "raft-tls" .Values.tls.nodes.existingSecret -}}
metadata:
  labels:
    {{- merge (include "queen.brokerLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
    queen/serving: "true"
  {{- with .Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "queen.pod" . | nindent 2 }}
  serviceAccountName: {{ default $name .Values.serviceAccount.existingName | quote }}
  automountServiceAccountToken: false
  # Covers preStop, the sink's grace period and the final flush.
  terminationGracePeriodSeconds: {{ div (default 30000 $settings.QUEEN_S3_SHUTDOWN_GRACE_MS) 1000 | add 60 }}
  affinity:
    podAntiAffinity:
      {{- $selector := dict "matchLabels" (include "queen.brokerLabels" . | fromYaml) }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
      {{- if eq .Values.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        {{- list $term | toYaml | nindent 8 }}
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        {{- list (dict "weight" 100 "podAffinityTerm" $term) | toYaml | nindent 8 }}
      {{- end }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        {{- toYaml $selector | nindent 8 }}
  containers:
    - name: queen
      {{- include "queen.container" . | nindent 6 }}
      ports:
        {{- range $port, $number := include "queen.clientPorts" . | fromYaml }}
        - name: {{ $port }}
          containerPort: {{ $number }}
        {{- end }}
        - name: raft
          containerPort: 7400
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: QUEEN_RAFT_PEERS
          valueFrom:
            configMapKeyRef:
              name: {{ $name }}-peers
              key: peers
        {{- include "queen.derivedSettings" . | fromYaml | include "queen.env" | trim | nindent 8 }}
        {{- include "queen.env" $settings | trim | nindent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      # Not /health: it fails without a quorum, and a restart would prolong the outage.
      livenessProbe:
        httpGet:
          path: /livez
          port: http
          scheme: {{ $scheme }}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      # Three failures take longer than an election, so pods stay ready during one.
      readinessProbe:
        httpGet:
          path: /health
          port: http
          scheme: {{ $scheme }}
        periodSeconds: 5
        timeoutSeconds: 3
        failureThreshold: 3
      lifecycle:
        # Keeps serving until the Service has stopped sending new connections.
        preStop:
          sleep:
            seconds: 5
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - name: data
          mountPath: /var/lib/queen/raft
        # `queen lake` downloads Parquet files here.
        - name: tmp
          mountPath: /tmp
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          mountPath: /etc/queen/{{ $volume }}
          readOnly: true
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: tmp
      emptyDir: {}
    {{- range $volume, $secret := $secrets }}
    {{- if $secret }}
    - name: {{ $volume }}
      secret:
        secretName: {{ quote $secret }}
        defaultMode: 0440
    {{- end }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
