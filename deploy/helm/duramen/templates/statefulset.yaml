{{- if and (int .Values.replicas) (not .Values.restore.args) }}
{{- $name := include "duramen.name" . }}
{{- $isCluster := gt (int .Values.replicas) 1 }}
{{- $secrets := dict "store-ca" .Values.archive.caSecret "server-tls" .Values.tls.serverSecret "bootstrap" .Values.bootstrapTokenSecret }}
{{- $_ := set $secrets "archive-key" .Values.archive.keySecret }}
{{- $_ := set $secrets "client-ca" .Values.tls.clientCaSecret }}
{{- if $isCluster }}
{{- $_ := set $secrets "peer-tls" .Values.tls.peerSecret }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "duramen.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  # A pod's index is its node.id, which can't be 0.
  ordinals: { start: 1 }
  serviceName: {{ $name }}-nodes
  # No node is ready without a majority, so OrderedReady would never start the second pod. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "duramen.selector" . | nindent 6 }}
  template:
    metadata:
      {{- include "duramen.podMetadata" (dict "root" . "component" "node") | nindent 6 }}
    spec:
      {{- include "duramen.podSpec" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- if and $isCluster (ne .Values.spread "none") }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "duramen.selector" . | nindent 18 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if eq .Values.spread "zones" }}
          # With only two zones, one of them would hold a majority.
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels:
              {{- include "duramen.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: duramen
          {{- include "duramen.container" (dict "root" . "credentials" .Values.archive.credentialsSecret) | nindent 10 }}
          command: [/usr/bin/duramen, serve]
          resources: {{ toJson .Values.resources }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_INDEX
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            {{- with .Values.zoneLabel }}
            - name: POD_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['{{ . }}']" }
            {{- end }}
            {{- include "duramen.sharedEnv" . | nindent 12 }}
            {{- include "duramen.settingsEnv" . | trim | nindent 12 }}
          ports:
            - { name: clients, containerPort: 7700 }
            - { name: peers, containerPort: 7701 }
            - { name: admin, containerPort: 7702 }
            {{- if (.Values.kafka).enabled }}
            - { name: kafka, containerPort: 9092 }
            {{- end }}
            {{- if (.Values.kafka).externalDomain }}
            - { name: kafka-external, containerPort: 9094 }
            {{- end }}
          # Rolling updates and evictions wait for this probe. /ready is not enough, because a lagging node or a learner passes it.
          startupProbe:
            exec:
              command: [/usr/bin/duramenctl, cluster, wait-caught-up, --wait=4s]
            periodSeconds: 5
            timeoutSeconds: 15
            # In effect unlimited. A restart doesn't help a node that is replaying its WAL or waiting for a majority.
            failureThreshold: 1000000
          # The admin port serves both endpoints over plain HTTP, even with TLS.
          readinessProbe:
            httpGet: { path: /ready, port: admin }
            periodSeconds: 5
            # The check waits up to 3 s for the object store, whose outage must not make every pod unready.
            timeoutSeconds: 10
            failureThreshold: 2
          livenessProbe:
            httpGet: { path: /live, port: admin }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          lifecycle:
            # Gives the Service time to stop sending new connections. The image has no `sleep` command.
            preStop:
              sleep: { seconds: 5 }
          volumeMounts:
            - { name: {{ quote .Values.storage.name }}, mountPath: /var/lib/duramen }
            {{- include "duramen.secretMounts" $secrets | indent 12 }}
      {{- with include "duramen.secretVolumes" $secrets }}
      volumes:
        {{- trim . | nindent 8 }}
      {{- end }}
  # Immutable, so it must not have labels that change with the chart's version.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: {{ quote .Values.storage.name }}
      spec:
        {{- include "duramen.claimSpec" . | nindent 8 }}
{{- end }}
