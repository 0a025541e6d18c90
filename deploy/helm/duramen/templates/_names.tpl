{{/*
The prefix of all object names. A Service's name must begin with a letter and have no dots. A CronJob's name has at most 52 characters, of
which "-verify-all" takes 11. The hash keeps shortened names distinct.
*/}}
{{- define "duramen.name" -}}
{{- $name := ternary .Release.Name (print "duramen-" .Release.Name) (hasPrefix "duramen" .Release.Name) | replace "." "-" }}
{{- if gt (len $name) 41 }}
{{- $name = printf "%s-%s" (trunc 32 $name) (sha256sum .Release.Name | trunc 8) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* The DNS name of the headless Service. Each pod's name is a subdomain of it. */}}
{{- define "duramen.podDomain" -}}
{{ include "duramen.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "duramen.releaseLabels" -}}
app.kubernetes.io/name: duramen
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the nodes, but not the jobs' pods. A StatefulSet's selector is immutable, so this must never change. */}}
{{- define "duramen.selector" -}}
{{ include "duramen.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The metadata of an object, apart from its name. */}}
{{- define "duramen.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "duramen.releaseLabels" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}
