{{- define "weir.name" -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "weir.labels" -}}
{{ include "weir.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ print .Chart.Name "-" .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
{{- end -}}

{{- define "weir.selector" -}}
app.kubernetes.io/name: weir
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* The address of a pod, as a part of host:port. */}}
{{- define "weir.podIP" -}}
{{ if eq .Values.ipFamily "IPv6" }}[$(POD_IP)]{{ else }}$(POD_IP){{ end }}
{{- end -}}

{{/* All addresses of a pod: `kubectl port-forward` comes by loopback. */}}
{{- define "weir.anyIP" -}}
{{ if eq .Values.ipFamily "IPv6" }}[::]{{ else }}0.0.0.0{{ end }}
{{- end -}}

{{/* A coordinator: {root, number}. */}}
{{- define "weir.coordinator" -}}
{{- $name := include "weir.name" .root -}}
{{ $name }}-coordinator-{{ .number }}.{{ $name }}-coordinators.{{ .root.Release.Namespace }}.svc:6123
{{- end -}}

{{- define "weir.coordinators" -}}
{{- range until (int .Values.coordinators.replicas) -}}
{{ if . }},{{ end }}{{ include "weir.coordinator" (dict "root" $ "number" (add1 .)) }}
{{- end -}}
{{- end -}}

{{/* Here and elsewhere, a value may be missing: `--reuse-values` does not add those of a newer chart. */}}
{{- define "weir.serviceHost" -}}
{{ include "weir.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain | default "cluster.local" }}
{{- end -}}

{{/* Kubernetes refuses any change of a StatefulSet's claim template, so an upgrade keeps its size. */}}
{{- define "weir.coordinatorStorage" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "weir.name" .) "-coordinator") -}}
{{ (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- else -}}
{{ .Values.coordinators.storage.size }}
{{- end -}}
{{- end -}}

{{/*
Empty if something else scales the workers. But removing the field from a Deployment that Helm has given it would leave one
worker, so such a Deployment gets the number that it has.
*/}}
{{- define "weir.workerReplicas" -}}
{{- if and .Values.workers.replicas (not (.Values.workers.autoscaling).enabled) -}}
{{ .Values.workers.replicas }}
{{- else -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (print (include "weir.name" .) "-worker") -}}
{{ if not (dig "metadata" "annotations" "weir.stream/replicas" "" .) }}{{ .spec.replicas }}{{ end }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "weir.jobDefaults" -}}
{{- $all := deepCopy (.Values.jobDefaults | default dict) -}}
{{- $s3 := dict -}}
{{- with .Values.s3.endpoint -}}
{{- $s3 = dict "s3.endpoint" . "s3.path-style-access" true "s3.allow-http" (hasPrefix "http://" .) -}}
{{- end -}}
{{- with .Values.s3.region }}{{ $_ := set $s3 "s3.region" . }}{{ end -}}
{{- range $key, $value := $s3 }}{{ if not (hasKey $all $key) }}{{ $_ := set $all $key $value }}{{ end }}{{ end -}}
{{- /* Without toJson, a large number would get an exponent. */ -}}
{{- range $key, $value := $all }}{{ $key }}={{ kindIs "string" $value | ternary $value (toJson $value) }};{{ end -}}
{{- end -}}

{{- define "weir.tlsSecret" -}}
{{- if .Values.tls.certManager.issuerRef -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "weir.name" .)) }}
{{- else -}}
{{ required "tls.secretName must name a Secret with tls.crt, tls.key and ca.crt, or tls.certManager.issuerRef who makes it" .Values.tls.secretName }}
{{- end -}}
{{- end -}}

{{/* {root, component, own}, where `own` has the values of the component. */}}
{{- define "weir.podMetadata" -}}
{{- $labels := set (include "weir.selector" .root | fromYaml) "app.kubernetes.io/component" .component -}}
labels: {{- merge $labels (.own.podLabels | default dict) | toYaml | nindent 2 }}
{{- with .own.podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* What coordinators and workers have in common. */}}
{{- define "weir.pod" -}}
serviceAccountName: {{ .Values.serviceAccount.name | default (include "weir.name" .) }}
automountServiceAccountToken: false
{{ include "weir.anyPod" . }}
{{- end -}}

{{- define "weir.anyPod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "weir.anyContainer" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | replace "+" "_" }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{- define "weir.container" -}}
{{ include "weir.anyContainer" . }}
ports:
  - {name: weir, containerPort: 6123}
  - {name: http, containerPort: 8081}
# It lives as long as it answers at all: one without a leader must not be killed for it.
livenessProbe:
  httpGet: {path: /healthz, port: http, scheme: {{ include "weir.scheme" . | upper }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# A coordinator leads, or follows the leader closely; a worker belongs to the cluster.
readinessProbe:
  httpGet: {path: /readyz, port: http, scheme: {{ include "weir.scheme" . | upper }}}
  periodSeconds: 3
  timeoutSeconds: 3
  failureThreshold: 2
{{- end -}}

{{- define "weir.scheme" -}}
{{ if .Values.tls.enabled }}https{{ else }}http{{ end }}
{{- end -}}

{{- define "weir.tlsEnv" -}}
{{- if .Values.tls.enabled }}
- {name: WEIR_TLS_CERT, value: /run/secrets/weir/tls.crt}
- {name: WEIR_TLS_KEY, value: /run/secrets/weir/tls.key}
- {name: WEIR_TLS_CA, value: /run/secrets/weir/ca.crt}
# The name in the certificate of pods that are reached by their address.
- {name: WEIR_TLS_SERVER_NAME, value: {{ include "weir.name" . }}}
{{- end }}
{{- end -}}

{{- define "weir.env" -}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- include "weir.tlsEnv" . }}
- {name: WEIR_JOB_FILES, value: {{ join "," .Values.jobFiles | default "none" | quote }}}
{{- if .Values.jobSecrets }}
- {name: WEIR_JOB_SECRETS, value: "file:/run/secrets/jobs/*"}
{{- else }}
- {name: WEIR_JOB_SECRETS, value: ""}
{{- end }}
{{- end -}}

{{- define "weir.envFrom" -}}
{{- with .Values.s3.secretName }}
envFrom:
  - secretRef: {name: {{ . }}}
{{- end }}
{{- end -}}

{{/* Below /run/secrets, where no job reads files. */}}
{{- define "weir.mounts" -}}
- {name: tmp, mountPath: /tmp}
- {name: data, mountPath: /var/lib/weir}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /run/secrets/weir, readOnly: true}
{{- end }}
{{- if .Values.jobSecrets }}
- {name: job-secrets, mountPath: /run/secrets/jobs, readOnly: true}
{{- end }}
{{- with .Values.volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "weir.volumes" -}}
- name: tmp
  emptyDir: {sizeLimit: 1Gi}
{{- if .Values.tls.enabled }}
- name: tls
  secret: {secretName: {{ include "weir.tlsSecret" . }}, defaultMode: 0440}
{{- end }}
{{- if .Values.jobSecrets }}
- name: job-secrets
  projected:
    defaultMode: 0440
    sources:
      {{- range .Values.jobSecrets }}
      - secret: {name: {{ .name }}}
      {{- end }}
{{- end }}
{{- with .Values.volumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "weir.placement" -}}
{{- with .nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end -}}

{{- /* WEIR_STANDBY. Its keys for S3 are written as those of jobs are. */ -}}
{{- define "weir.standby" -}}
site={{ required "standby.dir needs standby.site, the name of this site" .site }};dir={{ required "standby.site needs standby.dir" .dir }};
{{- include "weir.jobDefaults" (dict "Values" (dict "s3" . "jobDefaults" .config)) -}}
{{- end -}}
