{{- if and .Values.gc.schedule (not .Values.restore.file) }}
{{- $name := include "queen.name" . }}
{{- $secret := default .Values.bucket.existingSecret .Values.gc.existingSecret }}
{{- $bucket := set (deepCopy .Values.bucket) "existingSecret" $secret }}
{{- /* A key of its own must not assume the sink's role, which may not delete. */}}
{{- $role := list "QUEEN_S3_ROLE_ARN" "QUEEN_S3_EXTERNAL_ID" "QUEEN_S3_EXTERNAL_ID_FILE" }}
{{- $omitted := .Values.gc.existingSecret | empty | ternary list $role }}
{{- $settings := deepCopy .Values.settings }}
{{- range $omitted }}
{{- $_ := unset $settings . }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-gc
  labels:
    {{- include "queen.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.gc.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            {{- include "queen.labels" . | nindent 12 }}
            app.kubernetes.io/component: gc
        spec:
          {{- include "queen.pod" . | nindent 10 }}
          serviceAccountName: {{ default $name .Values.serviceAccount.existingName | quote }}
          automountServiceAccountToken: false
          restartPolicy: Never
          containers:
            - name: gc
              {{- include "queen.container" . | nindent 14 }}
              args: [lake, gc, --delete, --min-age={{ .Values.gc.minAge }}]
              # The broker's settings and extras may name a role, a proxy or a CA that the bucket needs.
              env:
                {{- include "queen.bucketSettings" $bucket | fromYaml | include "queen.env" | trim | nindent 16 }}
                {{- include "queen.env" $settings | trim | nindent 16 }}
                {{- range .Values.extraEnv }}
                {{- if not (has .name $omitted) }}
                {{- list . | toYaml | nindent 16 }}
                {{- end }}
                {{- end }}
              resources:
                requests:
                  cpu: 100m
                  memory: 256Mi
                limits:
                  # The first run may list millions of files.
                  memory: {{ .Values.resources.limits.memory }}
              volumeMounts:
                {{- if $secret }}
                - name: bucket
                  mountPath: /etc/queen/bucket
                {{- end }}
                {{- with .Values.extraVolumeMounts }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
          volumes:
            {{- if $secret }}
            - name: bucket
              secret:
                secretName: {{ quote $secret }}
                defaultMode: 0440
            {{- end }}
            {{- with .Values.extraVolumes }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
{{- end }}
