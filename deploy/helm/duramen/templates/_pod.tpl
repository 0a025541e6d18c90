{{/* The parts that the pods of the nodes and of the jobs share. */}}

{{/* Takes `root` and `component`. It has no version label, so a new chart version alone restarts no node. */}}
{{- define "duramen.podMetadata" -}}
{{- $labels := include "duramen.releaseLabels" .root | fromYaml -}}
labels: {{ merge $labels (dict "app.kubernetes.io/component" .component) .root.Values.podLabels | toJson }}
{{- with .root.Values.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "duramen.podSpec" -}}
automountServiceAccountToken: false
# Otherwise, every Service whose name begins with "duramen" would add DURAMEN_… variables, which look like settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecret }}
imagePullSecrets: [{ name: {{ quote . }} }]
{{- end }}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes `root`, and the name of the Secret with the store's `credentials`. */}}
{{- define "duramen.container" -}}
{{- $image := .root.Values.image -}}
image: {{ printf "%s:%s" $image.repository ($image.tag | default .root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
# Only user 65532 can enter the image's own working directory.
workingDir: /
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- with .credentials }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
{{- end }}

{{/* How `duramenctl` reaches the nodes. Takes `root`, and the values of a table or a mirror as `client`. */}}
{{- define "duramen.clientEnv" -}}
{{- $values := .root.Values -}}
- name: DURAMEN_ENDPOINT
  value: http{{ if $values.tls.serverSecret }}s{{ end }}://{{ include "duramen.name" .root }}.{{ .root.Release.Namespace }}.svc.{{ $values.clusterDomain }}:7700
{{- if .client.tokenSecret }}
- { name: DURAMEN_TOKEN_FILE, value: /etc/duramen/token/token }
{{- end }}
{{- if .client.certificateSecret }}
- { name: DURAMEN_CERT, value: /etc/duramen/client-tls/tls.crt }
- { name: DURAMEN_CERT_KEY, value: /etc/duramen/client-tls/tls.key }
{{- end }}
{{- if .client.caSecret }}
- { name: DURAMEN_CA, value: /etc/duramen/server-ca/ca.crt }
{{- end }}
{{- end }}

{{- define "duramen.sharedEnv" -}}
- { name: DURAMEN_ARCHIVE, value: {{ quote .Values.archive.url }} }
{{- with .Values.archive.restoredBranch }}
- { name: DURAMEN_BRANCH, value: {{ quote . }} }
{{- end }}
{{- with include "duramen.archiveKey" . }}
- { name: DURAMEN_ARCHIVE__KEY, value: {{ quote . }} }
{{- end }}
{{- with .Values.archive.keyId }}
- { name: DURAMEN_ARCHIVE__KEY_ID, value: {{ quote . }} }
{{- end }}
{{- include "duramen.storeEnv" . }}
{{- end }}

{{/* The value of `archive.key`, which is empty for a plain archive. */}}
{{- define "duramen.archiveKey" -}}
{{- if .Values.archive.keySecret }}file:/etc/duramen/archive-key/archive.key
{{- else if .Values.archive.kmsKeyArn }}aws-kms:{{ .Values.archive.kmsKeyArn }}
{{- else if .Values.archive.keyCommand }}command:{{ .Values.archive.keyCommand }}
{{- end }}
{{- end }}

{{- define "duramen.storeEnv" -}}
{{- if .Values.archive.caSecret }}
- { name: AWS_CA_BUNDLE, value: /etc/duramen/store-ca/ca.crt }
{{- end }}
{{- range .Values.extraEnv }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/*
Takes a map from volume names to Secret names, and skips the empty ones. The keys are listed so that Kubernetes reports a missing one, and
so that a CA's private key in the same Secret stays out of the pod.
*/}}
{{- define "duramen.secretVolumes" -}}
{{- $keys := dict "store-ca" "ca.crt" "server-tls" "tls.crt tls.key" "peer-tls" "tls.crt tls.key ca.crt" "bootstrap" "token" "archive-key" "archive.key" }}
{{- $keys = merge $keys (dict "client-ca" "ca.crt" "client-tls" "tls.crt tls.key" "server-ca" "ca.crt" "token" "token") }}
{{- range $volume, $secret := . }}
{{- if $secret }}
- name: {{ $volume }}
  secret:
    secretName: {{ quote $secret }}
    defaultMode: 288 # 0440, readable through fsGroup
    items:
      {{- range get $keys $volume | splitList " " }}
      - { key: {{ . }}, path: {{ . }} }
      {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the same map. It mounts whole directories, because a subPath mount would never get a renewed certificate. */}}
{{- define "duramen.secretMounts" -}}
{{- range $volume, $secret := . }}
{{- if $secret }}
- { name: {{ $volume }}, mountPath: /etc/duramen/{{ $volume }}, readOnly: true }
{{- end }}
{{- end }}
{{- end }}

{{- define "duramen.claimSpec" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: { storage: {{ .Values.storage.size }} }
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
