{{- $name := include "duramen.name" . }}
{{- $jobs := list }}

{{- if .Values.verification.enabled }}
{{- /* Exit code 3 means corruption. Only an object store outage (6) or a killed process is worth a retry. */}}
{{- $shared := dict "account" $name "credentials" .Values.archive.credentialsSecret "finalExitCodes" (list 1 2 3 4 5) }}
{{- $verify := list "/usr/bin/duramen-restore" "verify" "--full" }}
{{- $new := dict "component" "verify" "schedule" .Values.verification.schedule "command" (append $verify "--since") }}
{{- $all := dict "component" "verify-all" "schedule" .Values.verification.allSchedule "command" $verify }}
{{- $jobs = list (merge $new $shared) (merge $all $shared) }}
{{- end }}

{{- if .Values.drill.enabled }}
{{- $jobs = append $jobs (dict
  "component" "drill"
  "schedule" .Values.drill.schedule
  "command" (list "/usr/bin/duramen-restore" "drill" "--scratch=/scratch")
  "account" $name
  "credentials" .Values.archive.credentialsSecret
  "finalExitCodes" (list 1 2 3 4 5)
  "scratchSize" .Values.drill.scratchSize
) }}
{{- end }}

{{- if (.Values.sampleDrill).enabled }}
{{- $jobs = append $jobs (dict
  "component" "sample"
  "schedule" .Values.sampleDrill.schedule
  "command" (list "/usr/bin/duramen-restore" "drill" "--scratch=/scratch" (print "--sample=" .Values.sampleDrill.size))
  "account" $name
  "credentials" .Values.archive.credentialsSecret
  "finalExitCodes" (list 1 2 3 4 5)
  "localScratch" true
) }}
{{- end }}

{{- if include "duramen.hasExpiryJob" . }}
{{- $window := and .Values.expiry.enabled (printf "--window=%dd" (int .Values.expiry.windowDays)) }}
{{- $merge := and .Values.expiry.merge "--merge" }}
{{- $locks := and .Values.expiry.extendLocks "--extend-locks" }}
{{- $jobs = append $jobs (dict
  "component" "expire"
  "schedule" .Values.expiry.schedule
  "command" (compact (list "/usr/bin/duramen-archiver" "expire" $window $merge $locks "--delete" "--yes"))
  "account" (print $name "-expire")
  "credentials" .Values.expiry.credentialsSecret
  "finalExitCodes" (list 2)
) }}
{{- end }}

{{- if not .Values.restore.args }}
{{- range $jobs }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-{{ .component }}
  {{- include "duramen.metadata" $ | nindent 2 }}
spec:
  schedule: {{ quote .schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- include "duramen.jobSpec" (set . "root" $) | nindent 6 }}
{{- end }}
{{- end }}
