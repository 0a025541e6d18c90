{{- if .Values.restore.args }}
{{- $name := include "duramen.name" . }}
{{- $target := printf "%s-%s-1" .Values.storage.name $name }}
{{- $claims := list (dict "name" $target "path" "/var/lib/duramen" "readOnly" false) }}
{{- range .Values.restore.oldClaims }}
{{- $claims = append $claims (dict "name" . "path" (print "/old/" .) "readOnly" true) }}
{{- end }}
# The StatefulSet's first pod finds this claim by its name, so it must outlive the Job.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $target }}
  {{- include "duramen.metadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  {{- include "duramen.claimSpec" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job is immutable, so each revision gets its own.
  name: {{ $name }}-restore-{{ .Release.Revision }}
  {{- include "duramen.metadata" . | nindent 2 }}
spec:
  {{- include "duramen.jobSpec" (dict
    "root" .
    "component" "restore"
    "command" (prepend .Values.restore.args "/usr/bin/duramen-restore")
    "account" $name
    "credentials" .Values.archive.credentialsSecret
    "finalExitCodes" (list 1 2 3 4 5)
    "claims" $claims
  ) | nindent 2 }}
{{- end }}
