{{- with $file := .Values.restore.file }}
{{- $claim := include "queen.claimName" (list $ 0) }}
{{- $source := get (dict "-" "-" "newest" "/backups") $file | default (print "/backups/" $file) }}
# The StatefulSet takes this claim over when restore.file is unset, so Helm must not delete it then.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels:
    {{- include "queen.brokerLabels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "queen.claimSpec" $ | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "queen.name" $ }}-restore
  labels:
    {{- include "queen.labels" $ | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "queen.labels" $ | nindent 8 }}
        app.kubernetes.io/component: restore
    spec:
      {{- include "queen.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "queen.container" $ | nindent 10 }}
          args: [restore, --dir=/var/lib/queen/raft, {{ quote $source }}]
          {{- if eq $file "-" }}
          stdin: true
          stdinOnce: true
          {{- end }}
          resources:
            {{- toYaml $.Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/queen/raft
            {{- if ne $file "-" }}
            - name: backups
              mountPath: /backups
              readOnly: true
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: {{ $claim }}
        {{- if ne $file "-" }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ quote $.Values.backup.existingClaim }}
        {{- end }}
{{- end }}
