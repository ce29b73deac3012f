{{- if (.Values.controller).enabled }}
{{- $name := include "weir.name" . }}
{{- $scaling := .Values.workers.autoscaling | default dict }}
{{- if ne .Values.controller.installCRD false }}
{{- /* All releases share it, and Helm lets only one own it. */}}
{{- $live := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "weirjobs.weir.stream" }}
{{- $marks := dig "metadata" "annotations" dict $live }}
{{- $owner := list (get $marks "meta.helm.sh/release-namespace") (get $marks "meta.helm.sh/release-name") }}
{{- if or (not $live) (deepEqual $owner (list .Release.Namespace .Release.Name)) }}
{{ .Files.Get "files/weirjob.yaml" }}
---
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-controller
  labels: {{- include "weir.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-controller
  labels: {{- include "weir.labels" . | nindent 4 }}
rules:
  - {apiGroups: [weir.stream], resources: [weirjobs], verbs: [list, watch, patch]}
  - {apiGroups: [weir.stream], resources: [weirjobs/status], verbs: [patch]}
  {{- if $scaling.enabled }}
  - {apiGroups: [apps], resources: [deployments/scale], resourceNames: [{{ $name }}-worker], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list, patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-controller
  labels: {{- include "weir.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-controller}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-controller, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-controller
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: controller
spec:
  # Jobs, upgrades and rollbacks go on without it.
  replicas: 1
  # An old and a new one may have different bounds for the workers.
  strategy: {type: Recreate}
  revisionHistoryLimit: 3
  selector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: controller
  template:
    metadata: {{- include "weir.podMetadata" (dict "root" . "component" "controller" "own" .Values.controller) | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}-controller
      {{- include "weir.anyPod" . | nindent 6 }}
      {{- with include "weir.placement" .Values.controller }}
      {{- . | trim | nindent 6 }}
      {{- end }}
      containers:
        - name: weir
          {{- include "weir.anyContainer" . | nindent 10 }}
          args:
            - controller
            - --coordinator={{ include "weir.coordinators" . }}
            - --cluster={{ .Release.Name }}
            {{- if .Values.controller.tokenSecretName }}
            - --token-file=/run/secrets/controller/token
            {{- end }}
            {{- if $scaling.enabled }}
            - --scale-workers={{ $name }}-worker
            - --min-workers={{ $scaling.minReplicas }}
            - --max-workers={{ $scaling.maxReplicas }}
            - --scale-down-delay={{ $scaling.scaleDownSeconds }}s
            {{- end }}
            {{- range .Values.controller.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - {name: RUST_LOG, value: "warn,weir_controller=info"}
            {{- include "weir.tlsEnv" . | nindent 12 }}
          resources: {{- toYaml (.Values.controller.resources | default dict) | nindent 12 }}
          {{- $mounts := list }}
          {{- $volumes := list }}
          {{- $secrets := dict "controller" .Values.controller.tokenSecretName }}
          {{- if .Values.tls.enabled }}{{ $_ := set $secrets "weir" (include "weir.tlsSecret" .) }}{{ end }}
          {{- range $directory, $secret := $secrets }}
          {{- if $secret }}
          {{- $mounts = append $mounts (dict "name" $directory "mountPath" (print "/run/secrets/" $directory) "readOnly" true) }}
          {{- $volumes = append $volumes (dict "name" $directory "secret" (dict "secretName" $secret "defaultMode" 0440)) }}
          {{- end }}
          {{- end }}
          volumeMounts: {{ toJson $mounts }}
      volumes: {{ toJson $volumes }}
{{- end }}
