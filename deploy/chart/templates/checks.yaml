{{- /* This file renders nothing. It has the rules whose errors need a remedy, which a schema cannot give. */ -}}
{{- $name := include "queen.name" . }}
{{- $kubectl := print "kubectl -n " .Release.Namespace }}
{{- $restoring := .Values.restore.file }}

{{- if gt (len $name) 45 }}
{{- fail (printf "the name %s has more than 45 characters: use a shorter name for the release" $name) }}
{{- end }}
{{- if not .Values.image.repository }}
{{- fail "image.repository is not set: name the repository of your Queen image" }}
{{- end }}
{{- if not .Values.existingSecret }}
{{- fail "existingSecret is not set: name a Secret with the keys raft-token, jwt-secret and encryption-key" }}
{{- end }}
{{- if and .Values.bucket.name (not .Values.bucket.endpoint) }}
{{- fail "bucket.endpoint is not set: use a URL such as https://s3.eu-central-1.amazonaws.com" }}
{{- end }}
{{- if and .Values.bucket.endpoint (not .Values.bucket.name) }}
{{- fail "bucket.name is not set, so nothing would be mirrored: set it, or unset bucket.endpoint too" }}
{{- end }}
{{- if and .Values.serviceAccount.existingName .Values.serviceAccount.annotations }}
{{- fail "serviceAccount.annotations has no effect with serviceAccount.existingName: annotate that account" }}
{{- end }}
{{- if and .Values.monitoring.podMonitor (not .Values.monitoring.existingSecret) }}
{{- fail "monitoring.existingSecret is not set: name a Secret whose key token is from `queen token --role metrics`" }}
{{- end }}
{{- if and .Values.gc.schedule (not .Values.bucket.name) }}
{{- fail "gc.schedule is set, but there is no lake: set bucket.name, or unset the schedule" }}
{{- end }}
{{- $readsClaim := and $restoring (ne $restoring "-") }}
{{- if and (or .Values.backup.schedule $readsClaim) (not .Values.backup.existingClaim) }}
{{- fail "backup.existingClaim is not set: name the PersistentVolumeClaim that holds the backups" }}
{{- end }}

{{- if hasKey .Values.podLabels "queen/serving" }}
{{- fail "podLabels.queen/serving is set by the chart: remove it" }}
{{- end }}
{{- if lt (include "queen.heapLimit" . | trimSuffix "MiB" | int) 400 }}
{{- fail "resources.limits.memory is too small for a node: use at least 512Mi, and see `queen docs kubernetes sizes`" }}
{{- end }}

{{- $owned := include "queen.derivedSettings" . | fromYaml | keys }}
{{- $owned = concat $owned (list "POD_NAME" "PORT" "QUEEN_BIND_ADDR" "QUEEN_KAFKA_PORT" "QUEEN_PROXY_PORT" "QUEEN_TLS_CERT") }}
{{- $owned = concat $owned (list "QUEEN_RAFT_DIR" "QUEEN_RAFT_PEERS" "QUEEN_RAFT_LISTEN" "QUEEN_S3_BUCKET") }}
{{- range $setting := keys .Values.settings }}
{{- if has $setting $owned }}
{{- fail (printf "settings.%s is set by the chart: remove it, and see `helm show values` for its value" $setting) }}
{{- end }}
{{- if regexMatch "(_TOKEN|_SECRET|_SECRET_PREVIOUS|_SECRET_KEY|_SECRET_ACCESS_KEY|_ENCRYPTION_KEY)$" $setting }}
{{- fail (printf "settings.%s would be visible in every pod's description: use a Secret, with extraEnv" $setting) }}
{{- end }}
{{- end }}

{{- /* The remaining rules look at the cluster, so `helm template` cannot apply them. */}}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $current $restoring }}
{{- fail (printf "restore.file is set, but the cluster %s exists: see `queen docs kubernetes restore-a-backup`" $name) }}
{{- end }}
{{- if and $restoring .Release.IsInstall }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $claim := include "queen.claimName" (list $ $ordinal) }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (printf "a restore needs new volumes, but the claim %s exists: delete it if you no longer need its data, or use another name for the release" $claim) }}
{{- end }}
{{- end }}
{{- end }}
{{- $restore := lookup "batch/v1" "Job" .Release.Namespace (print $name "-restore") }}
{{- if and $restore (not $restoring) (not (dig "status" "succeeded" 0 $restore)) }}
{{- fail (printf "the restore has not succeeded, so the cluster might start empty: see `%s logs job/%s-restore`. If `helm rollback` has started that job again, the volumes are intact: delete the job, and upgrade again" $kubectl $name) }}
{{- end }}

{{- /* A node that has been removed from the cluster is not ready. */}}
{{- range $ordinal := untilStep (int .Values.replicas) (dig "spec" "replicas" 0 $current | int) 1 }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "replicas=%v would stop %s, which is still ready: first remove node %d from the cluster, as `queen docs operations scale` shows" $.Values.replicas $pod (add1 $ordinal)) }}
{{- end }}
{{- end }}
{{- end }}
