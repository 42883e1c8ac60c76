{{/* Marks an autoscaled Deployment whose manifest has `replicas`. */}}
{{- define "holdfast.keepsReplicasAnnotation" -}}
holdfast/keeps-replicas
{{- end }}

{{/*
The `replicas` of an autoscaled Deployment, or nothing if the manifest can omit the field. Takes root, name and minimum.

Kubernetes resets a Deployment to one pod when Helm removes the field, so the manifest repeats the live count while that
can happen. Otherwise the manifest omits the field, because a rollback would apply an outdated count.
*/}}
{{- define "holdfast.keptReplicas" -}}
{{- $namespace := .root.Release.Namespace -}}
{{- with $live := lookup "apps/v1" "Deployment" $namespace .name -}}
  {{- /* A three-way merge removes the field if the previous manifest had it. */ -}}
  {{- $isMarked := hasKey ($live.metadata.annotations | default dict) (include "holdfast.keepsReplicasAnnotation" $) -}}
  {{- $isNeeded := or $isMarked (not (lookup "autoscaling/v2" "HorizontalPodAutoscaler" $namespace $.name)) -}}
  {{- /* A server-side apply removes the field only while Helm owns it. Helm is the manager that applied the selector. */ -}}
  {{- if not (hasPrefix "v3." $.root.Capabilities.HelmVersion.Version) -}}
    {{- range $live.metadata.managedFields -}}
      {{- $owned := dig "fieldsV1" "f:spec" (dict) . -}}
      {{- if and (eq .operation "Apply") (hasKey $owned "f:selector") -}}
        {{- $isNeeded = hasKey $owned "f:replicas" -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- if $isNeeded -}}
    {{- max $live.spec.replicas $.minimum -}}
  {{- end -}}
{{- end -}}
{{- end }}
