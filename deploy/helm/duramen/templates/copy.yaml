{{- if and (.Values.copy).enabled (not .Values.restore.args) }}
{{- $copy := .Values.copy }}
{{- $name := print (include "duramen.name" .) "-copy" }}
{{- $secrets := dict "store-ca" .Values.archive.caSecret "archive-key" .Values.archive.keySecret }}
{{- $destination := .Values.archive.url }}
{{- with .Values.archive.keyId }}
{{- $destination = printf "%s%skey_id=%s" $destination (contains "?" $destination | ternary "&" "?") . }}
{{- end }}
{{- $command := list "/usr/bin/duramen-archiver" "copy" "--follow" (print "--archive=" $copy.source) (print "--to=" $destination) }}
{{- range $option, $value := dict "key" $copy.sourceKey "to-key" (include "duramen.archiveKey" .) "report" $copy.report }}
{{- if $value }}
{{- $command = append $command (printf "--%s=%s" $option $value) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "duramen.metadata" . | nindent 2 }}
  {{- with $copy.serviceAccountAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "duramen.metadata" . | nindent 2 }}
spec:
  # Two services may overlap, so an upgrade causes no pause.
  replicas: 1
  selector:
    matchLabels:
      {{- include "duramen.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: copy
  template:
    metadata:
      {{- include "duramen.podMetadata" (dict "root" . "component" "copy") | nindent 6 }}
    spec:
      {{- include "duramen.podSpec" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: copy
          {{- include "duramen.container" (dict "root" . "credentials" $copy.credentialsSecret) | nindent 10 }}
          command: {{ append $command (printf "--listen=%s:7704" .Values.listenAddress) | toJson }}
          resources: {{ $copy.resources | default .Values.jobResources | toJson }}
          {{- if or $copy.sourceSecret .Values.archive.caSecret .Values.extraEnv }}
          env:
            {{- if $copy.sourceSecret }}
            - { name: AWS_CONFIG_FILE, value: /etc/duramen/source/config }
            {{- end }}
            {{- include "duramen.storeEnv" . | indent 12 }}
          {{- end }}
          ports:
            - { name: copy-metrics, containerPort: 7704 }
          # The pod is ready once the copy has caught up, so an upgrade keeps the working pod.
          readinessProbe:
            httpGet: { path: /health, port: copy-metrics }
            periodSeconds: 5
            timeoutSeconds: 10
          livenessProbe:
            httpGet: { path: /live, port: copy-metrics }
            timeoutSeconds: 10
            failureThreshold: 6
      {{- if or $copy.sourceSecret (include "duramen.secretVolumes" $secrets) }}
          volumeMounts:
            {{- include "duramen.secretMounts" (merge (dict "source" $copy.sourceSecret) $secrets) | indent 12 }}
      volumes:
        {{- with $copy.sourceSecret }}
        - { name: source, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
        {{- end }}
        {{- include "duramen.secretVolumes" $secrets | indent 8 }}
      {{- end }}
{{- end }}
