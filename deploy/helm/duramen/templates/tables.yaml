{{- if not .Values.restore.args }}
{{- range $key, $table := .Values.tables }}
{{- $cluster := include "duramen.name" $ }}
{{- $name := printf "%s-table-%s" $cluster $key }}
{{- $secrets := dict "token" .tokenSecret "client-tls" .certificateSecret "server-ca" .caSecret }}
{{- with .schema }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "duramen.metadata" $ | nindent 2 }}
data:
  schema.toml: {{ quote . }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "duramen.metadata" $ | nindent 2 }}
spec:
  replicas: {{ .replicas | default 1 }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "duramen.releaseLabels" $ | nindent 6 }}
      app.kubernetes.io/component: table-{{ $key }}
  template:
    metadata:
      {{- include "duramen.podMetadata" (dict "root" $ "component" (print "table-" $key)) | nindent 6 }}
    spec:
      {{- include "duramen.podSpec" $ | nindent 6 }}
      containers:
        - name: follower
          {{- include "duramen.container" (dict "root" $) | nindent 10 }}
          command:
            - /usr/bin/duramenctl
            - table
            - follow
            - /var/lib/duramen/{{ $key }}.db
            - {{ print "--stream=" .stream | quote }}
            - {{ print "--tenant=" (.tenant | default "default") | quote }}
            - {{ print "--max-lag=" (.maxLag | default "60s") | quote }}
            - "--listen={{ $.Values.listenAddress }}:7703"
            {{- if .schema }}
            - --schema=/etc/duramen/schema/schema.toml
            {{- end }}
          resources: {{ .resources | default $.Values.jobResources | toJson }}
          # These are variables, so that they also apply to `kubectl exec`.
          env:
            {{- include "duramen.clientEnv" (dict "root" $ "client" $table) | nindent 12 }}
            # The root file system is read-only.
            - { name: SQLITE_TMPDIR, value: /var/lib/duramen }
          ports:
            - { name: table-metrics, containerPort: 7703 }
          readinessProbe:
            httpGet: { path: /health, port: table-metrics }
            periodSeconds: 5
            timeoutSeconds: 10
          livenessProbe:
            httpGet: { path: /live, port: table-metrics }
            timeoutSeconds: 10
            failureThreshold: 6
          volumeMounts:
            - { name: table, mountPath: /var/lib/duramen }
            {{- if .schema }}
            - { name: schema, mountPath: /etc/duramen/schema, readOnly: true }
            {{- end }}
            {{- include "duramen.secretMounts" $secrets | indent 12 }}
        {{- range .extraContainers }}
        - {{ toJson . }}
        {{- end }}
      {{- if or .schema (include "duramen.secretVolumes" $secrets) }}
      volumes:
        {{- if .schema }}
        - { name: schema, configMap: { name: {{ $name }} } }
        {{- end }}
        {{- include "duramen.secretVolumes" $secrets | indent 8 }}
      {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: table
      spec:
        {{- $storage := dict "size" (.size | default "10Gi") "className" $.Values.storage.className }}
        {{- include "duramen.claimSpec" (dict "Values" (dict "storage" $storage)) | nindent 8 }}
{{- end }}
{{- end }}
