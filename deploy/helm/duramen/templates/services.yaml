apiVersion: v1
kind: Service
metadata:
  name: {{ include "duramen.name" . }}
  {{- include "duramen.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "duramen.selector" . | nindent 4 }}
  ports:
    - { name: clients, port: 7700, targetPort: clients }
    {{- if (.Values.kafka).enabled }}
    - { name: kafka, port: 9092, targetPort: kafka }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "duramen.name" . }}-nodes
  {{- include "duramen.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # The nodes must find each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "duramen.selector" . | nindent 4 }}
  ports:
    - { name: clients, port: 7700, targetPort: clients }
    - { name: peers, port: 7701, targetPort: peers }
    - { name: admin, port: 7702, targetPort: admin }
    {{- if (.Values.kafka).enabled }}
    - { name: kafka, port: 9092, targetPort: kafka }
    {{- end }}
