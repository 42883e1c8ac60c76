{{/* "holdfast", or a subchart's alias, which may contain characters that object names may not. */}}
{{- define "holdfast.name" -}}
{{ .Chart.Name | lower | replace "_" "-" }}
{{- end }}

{{/* Short enough for the longest suffix, "-worker-metrics". */}}
{{- define "holdfast.fullname" -}}
{{- $chart := include "holdfast.name" . -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 48 | trimSuffix "-" -}}
{{- end }}

{{- define "holdfast.selectorLabels" -}}
app.kubernetes.io/name: {{ include "holdfast.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "holdfast.labels" -}}
{{ include "holdfast.selectorLabels" . }}
app.kubernetes.io/version: {{ include "holdfast.tag" . | splitList "@" | first | trunc 63 | trimAll "-._" | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/*
The name, labels and annotations of every object. Takes a dict:
  root                 the chart's context
  name                 the object's name
  labels, annotations  optional; the object's own, which override the common ones
*/}}
{{- define "holdfast.metadata" -}}
{{- $values := .root.Values -}}
{{- $chartLabels := include "holdfast.labels" .root | fromYaml -}}
name: {{ quote .name }}
labels: {{- mergeOverwrite (dict) $values.commonLabels $chartLabels (.labels | default dict) | toYaml | nindent 2 }}
{{- with mergeOverwrite (dict) $values.commonAnnotations (.annotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "holdfast.tag" -}}
{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* As in Docker, a repository's first segment is a registry if it has a dot or a port, or is localhost. */}}
{{- define "holdfast.image" -}}
{{- $repository := .Values.image.repository -}}
{{- with .Values.global.imageRegistry -}}
  {{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") -}}
{{- end -}}
{{ $repository }}:{{ include "holdfast.tag" . }}
{{- end }}

{{/* A YAML list. Parent charts write global.imagePullSecrets either as names or as references. */}}
{{- define "holdfast.imagePullSecrets" -}}
{{- $secrets := .Values.imagePullSecrets | default list -}}
{{- range .Values.global.imagePullSecrets -}}
  {{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) -}}
{{- end -}}
{{- uniq $secrets | toYaml -}}
{{- end }}

{{- define "holdfast.serviceAccountName" -}}
{{ .Values.serviceAccount.name | default (ternary (include "holdfast.fullname" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{/* The Prometheus job label, which keeps the metrics and alerts of releases and aliases apart. */}}
{{- define "holdfast.job" -}}
holdfast/{{ .Release.Namespace }}/{{ .Release.Name }}{{ if ne .Chart.Name "holdfast" }}/{{ include "holdfast.name" . }}{{ end }}
{{- end }}

{{/* The public address, or nothing if it is unknown. */}}
{{- define "holdfast.url" -}}
{{- $url := get (include "holdfast.flatten" (list .Values.settings) | fromYaml) "hosting.url" -}}
{{- if $url -}}
{{ trimSuffix "/" $url }}
{{- else if .Values.ingress.enabled -}}
https://{{ .Values.ingress.host }}
{{- else if .Values.httpRoute.enabled -}}
https://{{ .Values.httpRoute.host }}
{{- end -}}
{{- end }}

{{/* Merges a list of nested settings, later ones winning, into a YAML map of "table.key" to text. */}}
{{- define "holdfast.flatten" -}}
{{- $flat := dict -}}
{{- range . -}}
  {{- range $name, $value := . -}}
    {{- if kindIs "map" $value -}}
      {{- range $key, $inner := $value }}{{ $_ := set $flat (printf "%s.%s" $name $key) $inner }}{{ end -}}
    {{- else -}}
      {{- $_ := set $flat $name $value -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- range $key, $value := $flat }}
{{- if kindIs "slice" $value }}
{{- with $value }}
{{ $key }}: {{ join "," . | toJson }}
{{- end }}
{{- else if kindIs "string" $value }}
{{ $key }}: {{ toJson $value }}
{{- else if not (kindIs "invalid" $value) }}
{{- /* Unlike toString, toJson prints large numbers without an exponent. */}}
{{ $key }}: {{ toJson $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The Postgres connections that the release may need during a rolling update (docs/operations/postgres.md). */}}
{{- define "holdfast.connections" -}}
{{- $total := dig "store" "connections" 12 .Values.settings -}}{{/* one command or hook */}}
{{- range $role, $default := dict "front" 8 "worker" 12 -}}
  {{- $values := get $.Values $role -}}
  {{- $pods := ternary $values.autoscaling.maxReplicas $values.replicas $values.autoscaling.enabled -}}
  {{- $settings := include "holdfast.flatten" (list $.Values.settings $values.settings) | fromYaml -}}
  {{- $total = add $total (mul (add1 $pods) (get $settings "store.connections" | default $default)) -}}
{{- end -}}
{{- $total -}}
{{- end }}

{{/* The longest time, in seconds, from a front-end pod's deletion until its last socket has closed. */}}
{{- define "holdfast.frontDrainSeconds" -}}
{{- $settings := include "holdfast.flatten" (list .Values.settings .Values.front.settings) | fromYaml -}}
{{- $timeout := get $settings "limits.drain-timeout" | default "10s" -}}{{/* the server's default */}}
{{- /* Helm can parse a duration only by adding it to a date. */ -}}
{{- $start := toDate "2006-01-02" "2000-01-01" -}}
{{- $seconds := sub (dateModify $timeout $start | unixEpoch) (unixEpoch $start) -}}
{{- add $seconds (.Values.front.preStopSeconds | default 0) -}}
{{- end }}

{{/* The rendered extraObjects, as a JSON list. */}}
{{- define "holdfast.extraObjects" -}}
{{- $objects := list -}}
{{- range $index, $entry := .Values.extraObjects -}}
  {{- $text := tpl (ternary $entry (toYaml $entry) (kindIs "string" $entry)) $ -}}
  {{- /* A string may render to several documents, or to none. */ -}}
  {{- range regexSplit "(?m)^---( .*)?$" $text -1 -}}
    {{- with fromYaml . -}}
      {{- if not (dig "metadata" "name" "" .) -}}
        {{- fail (printf "extraObjects[%d] is invalid: %s" $index (.Error | default "metadata.name is required")) -}}
      {{- end -}}
      {{- $objects = append $objects . -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toJson $objects -}}
{{- end }}

{{/* Not empty if this revision migrates. Stopping the cluster must work without a database. */}}
{{- define "holdfast.migrates" -}}
{{- if or (not .Values.maintenance.enabled) .Values.maintenance.command }}true{{ end -}}
{{- end }}

{{/* Not empty if the migration runs before the release's other objects are applied. */}}
{{- define "holdfast.isMigrationHook" -}}
{{- if or .Release.IsUpgrade (ne (toString .Values.migration.preInstallHook) "false") }}true{{ end -}}
{{- end }}

{{/* The IP families of the Services that have a cluster address, as a YAML map. */}}
{{- define "holdfast.ipFamilies" -}}
{{- range $field, $value := pick .Values.service "ipFamilyPolicy" "ipFamilies" }}
{{- with $value }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}
