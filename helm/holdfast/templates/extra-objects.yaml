{{- range include "holdfast.extraObjects" . | fromJsonArray }}
{{- $metadata := include "holdfast.metadata" (merge (dict "root" $) .metadata) | fromYaml }}
---
{{ set . "metadata" (merge $metadata .metadata) | toYaml }}
{{- end }}
