{{/* The replication factor, or nothing for `all`. The value is missing after `helm upgrade --reuse-values` from an older chart. */}}
{{- define "duramen.factor" -}}
{{- .Values.replicationFactor | default "all" | toString | trimPrefix "all" }}
{{- end }}

{{/* The node settings that follow from the chart's values. Kubernetes expands the $(…) references. */}}
{{- define "duramen.derivedSettings" -}}
node.id: $(POD_INDEX)
node.data: /var/lib/duramen
{{- if .Values.zoneLabel }}
node.zone: $(POD_ZONE)
{{- end }}
listen.clients: "{{ .Values.listenAddress }}:7700"
listen.admin: "{{ .Values.listenAddress }}:7702"
listen.allow_insecure: {{ .Values.allowInsecure }}
{{- if gt (int .Values.replicas) 1 }}
{{- $peers := list }}
{{- $listed := int .Values.replicas }}
{{- with include "duramen.factor" . }}
cluster.replicas: {{ . }}
{{- /* Only the seeds are listed, so that scaling changes no other pod. */}}
{{- $listed = 3 }}
{{- end }}
{{- range until $listed }}
{{- $peers = append $peers (printf "%s-%d.%s:7701" (include "duramen.name" $) (add1 .) (include "duramen.podDomain" $)) }}
{{- end }}
cluster.join: {{ join "," $peers }}
listen.peers: "{{ .Values.listenAddress }}:7701"
# A pod's IP address changes with every restart, but its name doesn't.
listen.advertise_peers: $(POD_NAME).{{ include "duramen.podDomain" . }}:7701
{{- if .Values.tls.peerSecret }}
peers.certificate: /etc/duramen/peer-tls/tls.crt
peers.key: /etc/duramen/peer-tls/tls.key
peers.ca: /etc/duramen/peer-tls/ca.crt
{{- end }}
{{- end }}
{{- /* The parentheses allow `kafka` to be missing, as it is after `helm upgrade --reuse-values` from an older chart. */}}
{{- if (.Values.kafka).enabled }}
listen.kafka: "{{ .Values.listenAddress }}:9092"
listen.advertise_kafka: $(POD_NAME).{{ include "duramen.podDomain" . }}:9092
{{- end }}
{{- with (.Values.kafka).externalDomain }}
listen.kafka_external: "{{ $.Values.listenAddress }}:9094"
listen.advertise_kafka_external: $(POD_NAME).{{ . }}:9094
{{- end }}
{{- if .Values.tls.serverSecret }}
listen.certificate: /etc/duramen/server-tls/tls.crt
listen.key: /etc/duramen/server-tls/tls.key
{{- end }}
{{- if .Values.tls.clientCaSecret }}
listen.client_ca: /etc/duramen/client-ca/ca.crt
{{- end }}
{{- if .Values.bootstrapTokenSecret }}
access.admin_token_file: /etc/duramen/bootstrap/token
{{- end }}
{{- if .Values.archive.singleKey }}
archive.single_key: true
{{- end }}
{{- if .Values.expiry.enabled }}
# A node is degraded while its recovery window is longer than the retention window.
archive.recovery_window: {{ int .Values.expiry.windowDays }}d
{{- end }}
{{- end }}

{{/* All node settings, as environment variables. A change therefore causes a rolling restart. */}}
{{- define "duramen.settingsEnv" -}}
{{- $all := include "duramen.derivedSettings" . | fromYaml }}
{{- range $section, $settings := .Values.settings }}
{{- range $key, $value := $settings }}
{{- $name := print $section "." $key }}
{{- if or (hasKey $all $name) (has $name (list "cluster.join" "listen.peers")) }}
{{- fail (printf "settings.%s can't be set, because the chart derives it from other values" $name) }}
{{- end }}
{{- if eq $name "cluster.replicas" }}
{{- fail "settings.cluster.replicas can't be set; use replicationFactor" }}
{{- end }}
{{- if has $name (list "archive.url" "archive.endpoint" "archive.region" "archive.path_style" "archive.allow_http") }}
{{- fail (printf "settings.%s would not reach the jobs; put it in archive.url, as in s3://bucket/prefix?region=eu-west-1" $name) }}
{{- end }}
{{- if has $name (list "archive.key" "archive.key_id") }}
{{- fail (printf "settings.%s would not reach the jobs; use archive.keySecret, archive.kmsKeyArn, archive.keyCommand or archive.keyId" $name) }}
{{- end }}
{{- $_ := set $all $name $value }}
{{- end }}
{{- end }}
{{- if and (or .Values.tls.serverSecret .Values.bootstrapTokenSecret) (not (hasKey $all "access.tokens")) }}
{{- $_ := set $all "access.tokens" "require" }}
{{- end }}
{{- range $name, $value := $all }}
- name: DURAMEN_{{ $name | replace "." "__" | upper }}
  {{- /* Helm reads numbers as floats, so `quote` alone would turn 1000000 into 1e+06. */}}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{- end }}
