{{/* The name of the StatefulSet and the Service, and the start of all other names. */}}
{{- define "queen.name" -}}
{{- contains "queen" .Release.Name | ternary .Release.Name (print .Release.Name "-queen") -}}
{{- end }}

{{/* These labels have no version, because selectors and claim templates cannot change. */}}
{{- define "queen.labels" -}}
app.kubernetes.io/name: queen
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "queen.brokerLabels" -}}
{{ include "queen.labels" . }}
app.kubernetes.io/component: broker
{{- end }}

{{/* The ports for clients, as a map from name to number. */}}
{{- define "queen.clientPorts" -}}
http: 6632
{{- if .Values.kafka.enabled }}
kafka: 9092
{{- end }}
{{- if has (toString .Values.settings.QUEEN_PROXY_EMBEDDED | lower) (list "true" "1" "yes" "on") }}
proxy: 6711
{{- end }}
{{- end }}

{{/* What all pods share. With queen.container, they meet the restricted Pod Security Standard. */}}
{{- define "queen.pod" -}}
# A Service named queen-proxy would otherwise set QUEEN_PROXY_PORT.
enableServiceLinks: false
securityContext:
  {{- $defaults := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" }}
  {{- $_ := set $defaults "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- mergeOverwrite $defaults .Values.podSecurityContext | toYaml | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "queen.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "queen.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.storage.size }}
{{- end }}

{{/* Turns a map into the entries of a container's env. */}}
{{- define "queen.env" -}}
{{- range $name, $value := . }}
{{- if not (kindIs "invalid" $value) }}
- name: {{ $name }}
  {{- /* YAML's numbers are floats, which would be printed as 1e+06. */}}
  value: {{ kindIs "float64" $value | ternary (int64 $value) $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings with which a command in a pod signs its own token, and trusts the broker. */}}
{{- define "queen.commandSettings" -}}
JWT_SECRET_FILE: /etc/queen/secrets/jwt-secret
QUEEN_TOKEN_ROLE: admin
{{- if and .Values.tls.clients.existingSecret .Values.tls.clients.privateCA }}
QUEEN_CA_FILE: /etc/queen/tls/ca.crt
{{- end }}
{{- end }}

{{/* The settings that open the bucket. The argument has the fields of .Values.bucket. */}}
{{- define "queen.bucketSettings" -}}
QUEEN_S3_BUCKET: {{ quote .name }}
QUEEN_S3_ENDPOINT: {{ quote .endpoint }}
QUEEN_S3_REGION: {{ quote .region }}
QUEEN_S3_PREFIX: {{ quote .prefix }}
QUEEN_S3_PATH_STYLE: {{ .pathStyle }}
{{- if .existingSecret }}
QUEEN_S3_ACCESS_KEY_FILE: /etc/queen/bucket/access-key
QUEEN_S3_SECRET_KEY_FILE: /etc/queen/bucket/secret-key
{{- end }}
{{- end }}

{{/* The broker's settings that follow from other values than .Values.settings. */}}
{{- define "queen.derivedSettings" -}}
{{- $name := include "queen.name" . }}
{{- $host := printf "$(POD_NAME).%s-peers.%s.svc" $name .Release.Namespace }}
{{- include "queen.commandSettings" . }}
JWT_ENABLED: true
QUEEN_RAFT_NODE_ID: ordinal
QUEEN_RAFT_TOKEN_FILE: /etc/queen/secrets/raft-token
QUEEN_ENCRYPTION_KEY_FILE: /etc/queen/secrets/encryption-key
{{- with .Values.bucket }}
{{- if .name }}
QUEEN_S3_EMBEDDED: true
QUEEN_S3_QUEUES: {{ quote .queues }}
{{ include "queen.bucketSettings" . }}
{{- end }}
{{- end }}
{{- if .Values.kafka.enabled }}
QUEEN_KAFKA_PORT: 9092
QUEEN_KAFKA_ADVERTISED_ADDR: {{ default (print $host ":9092") .Values.kafka.advertisedAddress | quote }}
{{- end }}
{{- if .Values.tls.clients.existingSecret }}
QUEEN_TLS_CERT: /etc/queen/tls/tls.crt
QUEEN_TLS_KEY: /etc/queen/tls/tls.key
QUEEN_BROKER: https://{{ $host }}:6632
{{- end }}
{{- if .Values.tls.nodes.existingSecret }}
QUEEN_RAFT_TLS_CERT: /etc/queen/raft-tls/tls.crt
QUEEN_RAFT_TLS_KEY: /etc/queen/raft-tls/tls.key
QUEEN_RAFT_TLS_CA: /etc/queen/raft-tls/ca.crt
{{- end }}
{{- end }}

{{/* GOMEMLIMIT for the container's memory: 6400MiB of 8Gi. The rest is for what lies outside Go's heap. */}}
{{- define "queen.heapLimit" -}}
{{- $memory := .Values.resources.limits.memory }}
{{- $unit := get (dict "Mi" 1 "Gi" 1024 "Ti" 1048576) (trunc -2 $memory) }}
{{- div (mul (regexFind "[0-9]+" $memory) $unit 25) 32 }}MiB
{{- end }}

{{/* The name of the PersistentVolumeClaim of a pod. The argument is a list of the root context and the ordinal. */}}
{{- define "queen.claimName" -}}
data-{{ include "queen.name" (first .) }}-{{ last . }}
{{- end }}
