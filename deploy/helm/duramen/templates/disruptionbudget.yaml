{{- /* A budget can't keep a single node available. It could only block the draining of its machine. */}}
{{- if gt (int .Values.replicas) 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "duramen.name" . }}
  {{- include "duramen.metadata" . | nindent 2 }}
spec:
  # Also for five nodes, which then survive a failure during maintenance.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "duramen.selector" . | nindent 6 }}
{{- end }}
