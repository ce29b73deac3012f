{{- /* Refuses values with which the pods would start, and then not do their work. It makes no object. */ -}}
{{- $directories := pick (.Values.jobDefaults | default dict) "execution.checkpointing.dir" "execution.checkpointing.savepoint-dir" }}
{{- range $key, $url := set $directories "checkpointDir" .Values.checkpointDir }}
  {{- if and $url (not (regexMatch "^s3.?://" $url)) (ne $.Values.checkVolumes false) }}
    {{- $path := print (trimPrefix "file://" $url | clean) "/" }}
    {{- $mount := dict "name" "" "mountPath" "" }}
    {{- range $.Values.volumeMounts }}
      {{- if and (hasPrefix (print (clean .mountPath) "/") $path) (gt (len .mountPath) (len $mount.mountPath)) }}
        {{- $mount = . }}
      {{- end }}
    {{- end }}
    {{- $isShared := false }}
    {{- range $.Values.volumes }}
      {{- if eq .name $mount.name }}
        {{- $source := omit . "name" "emptyDir" "ephemeral" "configMap" "secret" "projected" "downwardAPI" "image" | values | first }}
        {{- $isShared = and $source (not (or $source.readOnly $mount.readOnly $mount.subPathExpr)) }}
      {{- end }}
    {{- end }}
    {{- if not $isShared }}
      {{- fail (printf "%s %s is on no writable volume that all pods share: add one to `volumes` and `volumeMounts`, or use s3://; set checkVolumes=false if something else mounts it" $key $url) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $scaling := .Values.workers.autoscaling | default dict }}
{{- if $scaling.enabled }}
  {{- if not (.Values.controller).enabled }}
    {{- fail "workers.autoscaling needs controller.enabled=true" }}
  {{- end }}
  {{- if gt (int $scaling.minReplicas) (int $scaling.maxReplicas) }}
    {{- fail "workers.autoscaling.minReplicas is above maxReplicas" }}
  {{- end }}
{{- end }}
