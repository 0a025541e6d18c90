{{/*
The spec of a Job. Takes `root`, `component`, `command`, `account`, `credentials`, the `finalExitCodes` that a retry can't fix, and optional
`claims`, each with a `name`, a `path` and `readOnly`. An optional `scratchSize` mounts a temporary volume at /scratch, and
`localScratch` mounts a directory of the machine there instead.
*/}}
{{- define "duramen.jobSpec" -}}
{{- $secrets := dict "store-ca" .root.Values.archive.caSecret "archive-key" .root.Values.archive.keySecret -}}
podFailurePolicy:
  rules:
    - action: Ignore
      onPodConditions: [{ type: DisruptionTarget, status: "True" }]
    - action: FailJob
      onExitCodes: { containerName: {{ .component }}, operator: In, values: {{ toJson .finalExitCodes }} }
{{- if .scratchSize }}
# The volume exists, and is billed, for as long as the pod does.
ttlSecondsAfterFinished: 86400
{{- end }}
template:
  metadata:
    {{- include "duramen.podMetadata" . | nindent 4 }}
  spec:
    {{- include "duramen.podSpec" .root | nindent 4 }}
    serviceAccountName: {{ .account }}
    restartPolicy: Never
    containers:
      - name: {{ .component }}
        {{- include "duramen.container" . | nindent 8 }}
        command: {{ toJson .command }}
        resources: {{ toJson .root.Values.jobResources }}
        env:
          {{- include "duramen.sharedEnv" .root | nindent 10 }}
    {{- if or .claims .scratchSize .localScratch .root.Values.archive.caSecret .root.Values.archive.keySecret }}
        volumeMounts:
          {{- include "duramen.secretMounts" $secrets | indent 10 }}
          {{- if or .scratchSize .localScratch }}
          - { name: scratch, mountPath: /scratch }
          {{- end }}
          {{- range $index, $claim := .claims }}
          - { name: claim-{{ $index }}, mountPath: {{ quote $claim.path }}, readOnly: {{ $claim.readOnly }} }
          {{- end }}
    volumes:
      {{- include "duramen.secretVolumes" $secrets | indent 6 }}
      {{- if .localScratch }}
      - { name: scratch, emptyDir: {} }
      {{- else if .scratchSize }}
      - name: scratch
        ephemeral:
          volumeClaimTemplate:
            spec:
              accessModes: [ReadWriteOnce]
              resources:
                requests: { storage: {{ .scratchSize }} }
              {{- with .root.Values.storage.className }}
              storageClassName: {{ quote . }}
              {{- end }}
      {{- end }}
      {{- range $index, $claim := .claims }}
      - name: claim-{{ $index }}
        persistentVolumeClaim: { claimName: {{ quote $claim.name }} }
      {{- end }}
    {{- end }}
{{- end }}

{{/* Renders nothing if the release has no daily job. */}}
{{- define "duramen.hasExpiryJob" -}}
{{- if or .Values.expiry.enabled .Values.expiry.merge .Values.expiry.extendLocks }}true{{ end }}
{{- end }}
