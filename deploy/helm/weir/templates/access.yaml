{{- $name := include "weir.name" . -}}
{{- if not .Values.serviceAccount.name }}
# Coordinators and workers ask nothing of Kubernetes. The account stands for rights elsewhere, like those on a bucket.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "weir.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- if .Values.tls.enabled }}
{{- with .Values.tls.certManager.issuerRef }}
---
# One certificate for all pods. Weir reads a renewed one without a restart.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "weir.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "weir.tlsSecret" $ }}
  issuerRef: {{- toYaml . | nindent 4 }}
  commonName: {{ $name }}
  # Coordinators by their names, workers by the name that stands for their addresses, and the service for clients.
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ include "weir.serviceHost" $ }}
    - "*.{{ $name }}-coordinators.{{ $.Release.Namespace }}.svc"
    - "*.{{ $name }}-workers.{{ $.Release.Namespace }}.svc"
  usages: [server auth, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
{{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "weir.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: weir}, {port: http}]
      from:
        - podSelector:
            matchLabels: {{- include "weir.selector" . | nindent 14 }}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: http}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
---
# Workers send each other rows, and coordinators connect to learn whether a process is gone: "refused" means that it is. Some networks
# refuse for a policy too, and also new pods that they do not know yet. So with TLS, where certificates keep others out, all may connect.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-worker
  labels: {{- include "weir.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "weir.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: weir}]
      {{- if not .Values.tls.enabled }}
      from:
        - podSelector:
            matchLabels: {{- include "weir.selector" . | nindent 14 }}
      {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: http}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
