{{- /* The accounts have no Kubernetes permissions. They exist so that cloud roles can be bound to them. */}}
{{- $accounts := dict "" .Values.serviceAccountAnnotations }}
{{- if include "duramen.hasExpiryJob" . }}
{{- $_ := set $accounts "-expire" .Values.expiry.serviceAccountAnnotations }}
{{- end }}
{{- range $suffix, $annotations := $accounts }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "duramen.name" $ }}{{ $suffix }}
  {{- include "duramen.metadata" $ | nindent 2 }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}
