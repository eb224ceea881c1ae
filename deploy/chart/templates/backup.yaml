{{- if and .Values.backup.schedule (not .Values.restore.file) }}
{{- $name := include "queen.name" . }}
{{- $tls := .Values.tls.clients }}
{{- $settings := include "queen.commandSettings" . | fromYaml }}
{{- $scheme := $tls.existingSecret | empty | ternary "http" "https" }}
{{- $_ := set $settings "QUEEN_BROKER" (printf "%s://%s.%s.svc:6632" $scheme $name .Release.Namespace) }}
{{- range $setting, $value := .Values.settings }}
{{- if and (hasPrefix "JWT_" $setting) (not (hasSuffix "_FILE" $setting)) }}
{{- $_ := set $settings $setting $value }}
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels:
    {{- include "queen.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            {{- include "queen.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "queen.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "queen.container" . | nindent 14 }}
              args: [backup, /backups, --keep={{ .Values.backup.keep }}]
              env:
                {{- include "queen.env" $settings | trim | nindent 16 }}
              resources:
                requests:
                  cpu: 100m
                limits:
                  memory: 512Mi
              volumeMounts:
                - name: backups
                  mountPath: /backups
                - name: secrets
                  mountPath: /etc/queen/secrets
                {{- if $settings.QUEEN_CA_FILE }}
                - name: tls
                  mountPath: /etc/queen/tls
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ quote .Values.backup.existingClaim }}
            - name: secrets
              secret:
                secretName: {{ quote .Values.existingSecret }}
                defaultMode: 0440
                items:
                  - key: jwt-secret
                    path: jwt-secret
            {{- if $settings.QUEEN_CA_FILE }}
            - name: tls
              secret:
                secretName: {{ quote $tls.existingSecret }}
                items:
                  - key: ca.crt
                    path: ca.crt
            {{- end }}
{{- end }}
