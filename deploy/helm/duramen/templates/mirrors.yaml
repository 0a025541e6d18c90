{{- if not .Values.restore.args }}
{{- range $key, $mirror := .Values.mirrors }}
{{- $cluster := include "duramen.name" $ }}
{{- $name := printf "%s-mirror-%s" $cluster $key }}
{{- $secrets := dict "token" .tokenSecret "client-tls" .certificateSecret "server-ca" .caSecret }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "duramen.metadata" $ | nindent 2 }}
  {{- with .serviceAccountAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "duramen.metadata" $ | nindent 2 }}
spec:
  # Only one pod copies at a time. A second one is a standby.
  replicas: {{ .replicas | default 1 }}
  # A mirror that can't reach Kafka or sign in exits within this time, so an upgrade keeps the working pod.
  minReadySeconds: 90
  selector:
    matchLabels:
      {{- include "duramen.releaseLabels" $ | nindent 6 }}
      app.kubernetes.io/component: mirror-{{ $key }}
  template:
    metadata:
      {{- include "duramen.podMetadata" (dict "root" $ "component" (print "mirror-" $key)) | nindent 6 }}
    spec:
      {{- include "duramen.podSpec" $ | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: mirror
          {{- include "duramen.container" (dict "root" $) | nindent 10 }}
          command: [/usr/bin/duramenctl, mirror, run, {{ print "--tenant=" (.tenant | default "default") | quote }}, "env:MIRROR"]
          resources: {{ .resources | default $.Values.jobResources | toJson }}
          # These are variables, so that they also apply to `kubectl exec`, and a change replaces the pod.
          env:
            - { name: MIRROR, value: {{ quote .config }} }
            {{- include "duramen.clientEnv" (dict "root" $ "client" $mirror) | nindent 12 }}
            {{- range .env }}
            - {{ toJson . }}
            {{- end }}
      {{- if or .kafkaSecret (include "duramen.secretVolumes" $secrets) }}
          volumeMounts:
            {{- include "duramen.secretMounts" (merge (dict "kafka" .kafkaSecret) $secrets) | indent 12 }}
      volumes:
        {{- with .kafkaSecret }}
        - { name: kafka, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
        {{- end }}
        {{- include "duramen.secretVolumes" $secrets | indent 8 }}
      {{- end }}
{{- end }}
{{- end }}
