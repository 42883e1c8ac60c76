{{- if not .Values.maintenance.enabled }}
{{- range $role := list "front" "worker" }}
{{- $own := get $.Values $role }}
{{- $name := printf "%s-%s" (include "holdfast.fullname" $) $role }}
{{- $pause := max 5 (ternary (include "holdfast.frontDrainSeconds" $) 0 (eq $role "front")) }}
{{- $replicas := toString $own.replicas }}
{{- $annotations := dict }}
{{- if $own.autoscaling.enabled }}
  {{- $replicas = include "holdfast.keptReplicas" (dict "root" $ "name" $name "minimum" $own.autoscaling.minReplicas) }}
  {{- if $replicas }}
    {{- $annotations = dict (include "holdfast.keepsReplicasAnnotation" $) "true" }}
  {{- end }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" $name "labels" (dict "app.kubernetes.io/component" $role) "annotations" $annotations) | nindent 2 }}
spec:
  {{- with $replicas }}
  replicas: {{ . }}
  {{- end }}
  # One extra pod at a time, which the connection budget allows for. The pause lets shards and
  # devices settle, and lets one front-end finish its drain before the next one begins.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  minReadySeconds: {{ $pause }}
  # The pause counts against this deadline, so it is added to Kubernetes' default.
  progressDeadlineSeconds: {{ add 600 $pause }}
  selector:
    matchLabels:
      {{- include "holdfast.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
  template:
    {{- include "holdfast.pod" (dict "root" $ "component" $role "args" (list "serve")) | nindent 4 }}
{{- if $own.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  maxUnavailable: {{ $own.podDisruptionBudget.maxUnavailable }}
  # A database outage makes all pods unready, and must not block node drains.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "holdfast.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
{{- end }}
{{- if $own.autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}}
  minReplicas: {{ $own.autoscaling.minReplicas }}
  maxReplicas: {{ $own.autoscaling.maxReplicas }}
  metrics:
    {{- $options := include "holdfast.podOptions" (list $.Values $own) | fromYaml }}
    {{- if or $options.initContainers $options.extraContainers }}
    {{- /* The metric of the whole pod is unavailable if a sidecar requests no CPU time. */}}
    - type: ContainerResource
      containerResource:
        container: holdfast
    {{- else }}
    - type: Resource
      resource:
    {{- end }}
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $own.autoscaling.targetCPUUtilizationPercentage }}}
  {{- $behavior := deepCopy ($own.autoscaling.behavior | default dict) }}
  {{- if $own.autoscaling.socketMetric }}
    # Kubernetes removes no pod while this metric is unavailable.
    - type: Pods
      pods:
        metric: {name: {{ quote $own.autoscaling.socketMetric }}}
        target: {type: AverageValue, averageValue: {{ mul 10 ($own.autoscaling.targetSocketUtilizationPercentage | default 70) }}m}
  {{- else }}
    {{- /* A pod that is full of idle sockets uses almost no CPU time, so CPU time alone must not remove one. */}}
    {{- $_ := set $behavior "scaleDown" (dict "selectPolicy" "Disabled") }}
  {{- end }}
  {{- with $behavior }}
  behavior: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
