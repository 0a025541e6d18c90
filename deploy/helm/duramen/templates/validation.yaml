{{- /* Rejects the mistakes that values.schema.json can't explain, all at once. It renders nothing. */}}
{{- $errors := list }}
{{- $replicas := int .Values.replicas }}
{{- $factor := include "duramen.factor" . | int }}

{{- $copy := .Values.copy | default dict }}
{{- if not $replicas }}
{{- if not $copy.source }}
{{- $errors = append $errors "replicas can only be 0 for a second archive, which needs copy.source" }}
{{- end }}
{{- if or .Values.tables .Values.mirrors }}
{{- $errors = append $errors "tables and mirrors need nodes, but replicas is 0" }}
{{- end }}
{{- else if not (or $factor (has $replicas (list 1 3 5))) }}
{{- $errors = append $errors "replicas must be 1, 3 or 5, unless you set replicationFactor to 3 or 5" }}
{{- end }}
{{- if and $replicas (lt $replicas $factor) }}
{{- $errors = append $errors "replicas must be at least replicationFactor" }}
{{- end }}
{{- if and $factor (eq .Values.spread "zones") (not .Values.zoneLabel) }}
{{- $errors = append $errors "replicationFactor requires zoneLabel, or one zone could get all replicas of a shard; to accept that, set spread to machines" }}
{{- end }}
{{- if not .Values.image.repository }}
{{- $errors = append $errors "image.repository is required: build deploy/docker/Dockerfile, and push the image to your registry" }}
{{- end }}
{{- if not .Values.archive.url }}
{{- $errors = append $errors "archive.url is required, such as s3://bucket/prefix" }}
{{- end }}
{{- $keys := list .Values.archive.keySecret .Values.archive.kmsKeyArn .Values.archive.keyCommand | compact }}
{{- if gt (len $keys) 1 }}
{{- $errors = append $errors "set only one of archive.keySecret, archive.kmsKeyArn and archive.keyCommand; `duramen-archiver key add` adds a second key" }}
{{- end }}
{{- if not $keys }}
{{- if or .Values.archive.singleKey (ne (.Values.archive.keyId | default "none") "none") }}
{{- $errors = append $errors "archive.singleKey and archive.keyId require archive.keySecret, archive.kmsKeyArn or archive.keyCommand" }}
{{- end }}
{{- end }}
{{- if not (or .Values.tls.serverSecret .Values.allowInsecure (eq $replicas 0)) }}
{{- $errors = append $errors "tls.serverSecret is required, unless you set allowInsecure" }}
{{- end }}
{{- if not (or .Values.tls.peerSecret .Values.allowInsecure (le $replicas 1)) }}
{{- $errors = append $errors "tls.peerSecret is required for a cluster, unless you set allowInsecure" }}
{{- end }}
{{- if and .Values.tls.clientCaSecret (not .Values.tls.serverSecret) }}
{{- $errors = append $errors "tls.clientCaSecret requires tls.serverSecret" }}
{{- end }}
{{- range $name, $table := .Values.tables }}
{{- if gt (printf "%s-table-%s" (include "duramen.name" $) $name | len) 52 }}
{{- $errors = append $errors (printf "tables.%s needs a shorter name, because a StatefulSet's has at most 52 characters" $name) }}
{{- end }}
{{- if ne (empty $.Values.tls.serverSecret) (or $table.tokenSecret $table.certificateSecret | empty) }}
{{- $errors = append $errors (printf "tables.%s needs tokenSecret or certificateSecret with tls.serverSecret, and neither without it" $name) }}
{{- end }}
{{- end }}
{{- if (.Values.kafka).externalDomain }}
{{- if not .Values.kafka.enabled }}
{{- $errors = append $errors "kafka.externalDomain requires kafka.enabled" }}
{{- end }}
{{- if not .Values.tls.serverSecret }}
{{- $errors = append $errors "kafka.externalDomain requires tls.serverSecret, because its load balancers may be public" }}
{{- end }}
{{- end }}
{{- if and (include "duramen.hasExpiryJob" .) .Values.archive.credentialsSecret }}
{{- if eq .Values.expiry.credentialsSecret .Values.archive.credentialsSecret }}
{{- $errors = append $errors "expiry.credentialsSecret must differ from archive.credentialsSecret, because nodes must not be able to delete" }}
{{- else if not (or .Values.expiry.credentialsSecret .Values.expiry.serviceAccountAnnotations) }}
{{- $errors = append $errors "expiry.credentialsSecret is required, because expiry doesn't use the nodes' credentials" }}
{{- end }}
{{- end }}
{{- if $copy.enabled }}
{{- if not $copy.source }}
{{- $errors = append $errors "copy.source is required: the URL of the first archive, while archive.url is that of the copy" }}
{{- end }}
{{- if and $copy.sourceKey (not $keys) }}
{{- $errors = append $errors "the copy of an encrypted archive needs its own key: set archive.keySecret, archive.kmsKeyArn or archive.keyCommand" }}
{{- end }}
{{- if and .Values.archive.credentialsSecret (not (or $copy.credentialsSecret $copy.serviceAccountAnnotations)) }}
{{- $errors = append $errors "copy.credentialsSecret is required, because the copy service doesn't use the nodes' credentials" }}
{{- end }}
{{- end }}
{{- if and (.Values.clusterRestore).args .Values.archive.credentialsSecret }}
{{- if eq (.Values.clusterRestore.credentialsSecret | default "") .Values.archive.credentialsSecret }}
{{- $errors = append $errors "clusterRestore.credentialsSecret must differ from archive.credentialsSecret, because nodes must not be able to restore the cluster" }}
{{- else if not (or .Values.clusterRestore.credentialsSecret .Values.clusterRestore.serviceAccountAnnotations) }}
{{- $errors = append $errors "clusterRestore.credentialsSecret is required, because a cluster restore doesn't use the nodes' credentials" }}
{{- end }}
{{- end }}

{{- /* `lookup` finds nothing in `helm template`, so tools that apply its output don't get these checks. */}}
{{- if and (.Values.clusterRestore).args (lookup "v1" "ServiceAccount" .Release.Namespace "default") }}
{{- $errors = append $errors "clusterRestore.args is only for `helm template`, because a rollback could start a restore that is part of the release" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "duramen.name" .) }}
{{- if $.Values.restore.args }}
{{- $errors = append $errors "restore.args would stop the running nodes; if you intend that, uninstall the release first" }}
{{- end }}
{{- if lt $replicas (int .spec.replicas) }}
{{- if eq $replicas 0 }}
{{- $errors = append $errors "replicas can't be lowered to 0; to stop the nodes, uninstall the release" }}
{{- else if eq $replicas 1 }}
{{- $errors = append $errors "replicas can't be lowered to 1, because the remaining node would have no majority; restore into a single node instead" }}
{{- else if not $.Values.confirmScaleDown }}
{{- $errors = append $errors "before you lower replicas, remove the last pods' nodes with `duramenctl cluster remove`, and set confirmScaleDown" }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Nodes on old volumes would continue the old cluster beside the restored one. duramen-restore itself checks the first volume. */}}
{{- if .Values.restore.args }}
{{- range $index := untilStep 1 (max 5 $replicas | add1 | int) 1 }}
{{- $claim := printf "%s-%s-%d" $.Values.storage.name (include "duramen.name" $) $index }}
{{- if or (has $claim $.Values.restore.oldClaims) (and (gt $index 1) (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim)) }}
{{- $errors = append $errors (printf "a restore needs new volumes, but the claim %s exists; set another storage.name" $claim) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $errors }}
{{- fail (print "invalid values:\n- " (join "\n- " $errors)) }}
{{- end }}
