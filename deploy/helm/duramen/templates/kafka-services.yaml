{{- /* Kafka clients must reach the leader of each partition, so the pods can't share one load balancer address. */}}
{{- if (.Values.kafka).externalDomain }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "duramen.name" $) (add1 .) }}
{{- $record := dict "external-dns.alpha.kubernetes.io/hostname" (print $pod "." $.Values.kafka.externalDomain) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-kafka
  {{- include "duramen.metadata" $ | nindent 2 }}
  annotations: {{ merge $record ($.Values.kafka.externalAnnotations | default dict) | toJson }}
spec:
  type: LoadBalancer
  # A node can lead partitions while its pod is not ready, and no other pod can serve them.
  publishNotReadyAddresses: true
  selector:
    {{- include "duramen.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - { name: kafka, port: 9094, targetPort: kafka-external }
{{- end }}
{{- end }}
