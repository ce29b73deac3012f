{{- $name := include "weir.name" . -}}
{{- $replicas := include "weir.workerReplicas" . -}}
# For metrics.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-workers
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: worker
    weir.stream/metrics: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "weir.selector" . | nindent 4 }}
    app.kubernetes.io/component: worker
  ports:
    - {name: http, port: 8081, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-worker
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: worker
  {{- if not $replicas }}
  annotations: {weir.stream/replicas: omitted}
  {{- end }}
spec:
  {{- with $replicas }}
  replicas: {{ . }}
  {{- end }}
  # The new workers are there before the old ones leave, so that each job moves once, to one that stays.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: {{ .Values.workers.surge }}, maxUnavailable: 0}
  # New workers that start at about the same time count together.
  minReadySeconds: 10
  revisionHistoryLimit: 3
  selector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  template:
    metadata: {{- include "weir.podMetadata" (dict "root" . "component" "worker" "own" .Values.workers) | nindent 6 }}
    spec:
      {{- include "weir.pod" . | nindent 6 }}
      {{- with include "weir.placement" .Values.workers }}
      {{- . | trim | nindent 6 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add .Values.workers.drainSeconds 30 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "weir.selector" . | nindent 14 }}
              app.kubernetes.io/component: worker
      containers:
        - name: weir
          {{- include "weir.container" . | nindent 10 }}
          args:
            - worker
            - --coordinator={{ include "weir.coordinators" . }}
            - --listen={{ include "weir.podIP" . }}:6123
            - --http={{ include "weir.podIP" . }}:8081
            - --data-dir=/var/lib/weir/worker
            - --slots={{ .Values.workers.slots }}
            - --drain-timeout={{ .Values.workers.drainSeconds }}s
            {{- if .Values.allowPython }}
            - --allow-python
            {{- end }}
            {{- if not .Values.tls.enabled }}
            - --insecure-network
            {{- end }}
            {{- range .Values.workers.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "weir.env" . | nindent 12 }}
            {{- with .Values.workers.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with include "weir.envFrom" . }}
          {{- . | trim | nindent 10 }}
          {{- end }}
          resources: {{- toYaml .Values.workers.resources | nindent 12 }}
          volumeMounts: {{- include "weir.mounts" . | nindent 12 }}
      volumes: {{- include "weir.volumes" . | nindent 8 }}
        - name: data
          {{- if .Values.workers.storage.className }}
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                storageClassName: {{ .Values.workers.storage.className }}
                resources: {requests: {storage: {{ .Values.workers.storage.size }}}}
          {{- else }}
          emptyDir: {sizeLimit: {{ .Values.workers.storage.size }}}
          {{- end }}
---
# Machines are emptied one worker at a time, so that jobs find slots elsewhere.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-worker
  labels: {{- include "weir.labels" . | nindent 4 }}
    app.kubernetes.io/component: worker
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
