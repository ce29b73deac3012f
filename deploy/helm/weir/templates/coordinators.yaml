{{- $name := include "weir.name" . -}}
{{- $peers := list -}}
{{- range $number := untilStep 1 (int (add1 .Values.coordinators.replicas)) 1 -}}
{{- $peers = append $peers (printf "%d=%s" $number (include "weir.coordinator" (dict "root" $ "number" $number))) -}}
{{- end -}}
# Where clients connect: any coordinator that is ready. Those that do not lead pass requests on.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
spec:
  selector: {{- include "weir.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  ports:
    - {name: weir, port: 6123, targetPort: weir}
    - {name: http, port: 8081, targetPort: http}
---
# Names of the coordinators, for each other and for workers, also before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-coordinators
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
    weir.stream/metrics: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "weir.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  ports:
    - {name: weir, port: 6123, targetPort: weir}
    - {name: http, port: 8081, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
spec:
  serviceName: {{ $name }}-coordinators
  replicas: {{ .Values.coordinators.replicas }}
  # The number of a pod is that of its coordinator, and they begin with 1.
  ordinals: {start: 1}
  # A new cluster begins when all have met. An upgrade still replaces one after another, each when the one before is ready.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
  template:
    metadata: {{- include "weir.podMetadata" (dict "root" . "component" "coordinator" "own" .Values.coordinators) | nindent 6 }}
    spec:
      {{- include "weir.pod" . | nindent 6 }}
      {{- with include "weir.placement" .Values.coordinators }}
      {{- . | trim | nindent 6 }}
      {{- end }}
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (merge (dict "app.kubernetes.io/component" "coordinator") (include "weir.selector" . | fromYaml))) }}
          {{- if eq .Values.coordinators.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{ list $term | toJson }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: {{ list (dict "weight" 100 "podAffinityTerm" $term) | toJson }}
          {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "weir.selector" . | nindent 14 }}
              app.kubernetes.io/component: coordinator
      containers:
        - name: weir
          {{- include "weir.container" . | nindent 10 }}
          args:
            - coordinator
            - --id=$(COORDINATOR)
            - --peers={{ join "," $peers }}
            - --listen={{ include "weir.anyIP" . }}:6123
            - --http={{ include "weir.anyIP" . }}:8081
            - --data-dir=/var/lib/weir/coordinator
            - --checkpoint-dir={{ required "checkpointDir must name a directory or bucket that all pods reach, like s3://bucket/checkpoints" .Values.checkpointDir }}
            {{- $service := printf "%s.%s" $name .Release.Namespace }}
            {{- range concat (list $name $service (print $service ".svc") (include "weir.serviceHost" .)) .Values.webHosts }}
            - {{ printf "--allow-host=%s" . | quote }}
            {{- end }}
            {{- with .Values.residency }}
            - {{ printf "--residency=%s" (join "," .) | quote }}
            {{- end }}
            {{- if .Values.allowPython }}
            - --allow-python
            {{- end }}
            {{- if not .Values.tls.enabled }}
            - --insecure-network
            {{- end }}
            {{- range .Values.coordinators.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: COORDINATOR
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            {{- include "weir.env" . | nindent 12 }}
            {{- with include "weir.jobDefaults" . }}
            - {name: WEIR_JOB_DEFAULTS, value: {{ quote . }}}
            {{- end }}
            {{- with (.Values.lineage).url }}
            - {name: OPENLINEAGE_URL, value: {{ quote . }}}
            {{- end }}
            {{- with (.Values.lineage).namespace }}
            - {name: OPENLINEAGE_NAMESPACE, value: {{ quote . }}}
            {{- end }}
            {{- with (.Values.traces).endpoint }}
            - {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: {{ quote . }}}
            {{- end }}
            {{- $standby := .Values.standby | default dict }}
            {{- if or $standby.dir $standby.site }}
            - {name: WEIR_STANDBY, value: {{ include "weir.standby" $standby | quote }}}
            {{- if $standby.secretName }}
            {{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
            - name: WEIR_STANDBY_{{ . }}
              valueFrom: {secretKeyRef: {name: {{ quote $standby.secretName }}, key: {{ . }}}}
            {{- end }}
            {{- end }}
            {{- end }}
            {{- with .Values.coordinators.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with include "weir.envFrom" . }}
          {{- . | trim | nindent 10 }}
          {{- end }}
          resources: {{- toYaml .Values.coordinators.resources | nindent 12 }}
          volumeMounts: {{- include "weir.mounts" . | nindent 12 }}
      volumes: {{- include "weir.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.coordinators.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ include "weir.coordinatorStorage" . }}}}
---
# Machines are emptied one coordinator at a time, and only while the others are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
