{{- $maintenance := .Values.maintenance -}}
{{- $jobs := list -}}

{{- if include "holdfast.migrates" . -}}
  {{- $args := list "migrate" (printf "--wait=%s" .Values.migration.wait) -}}
  {{- with .Values.migration.shards }}{{ $args = append $args (printf "--shards=%d" (int .)) }}{{ end -}}
  {{- /* As flags, misspelled or invalid settings fail the release before any pod is replaced. */ -}}
  {{- range $key, $value := include "holdfast.flatten" (list .Values.front.settings .Values.worker.settings .Values.settings) | fromYaml -}}
    {{- $args = append $args (printf "--%s=%s" (replace "." "-" $key) $value) -}}
  {{- end -}}
  {{- $hook := ternary "" "pre-install,pre-upgrade" (empty (include "holdfast.isMigrationHook" .)) -}}
  {{- $jobs = append $jobs (dict "component" "migrate" "hook" $hook "args" $args) -}}
{{- end -}}
{{- with $maintenance.command -}}
  {{- $jobs = append $jobs (dict "component" "maintenance" "hook" "post-install,post-upgrade" "args" .) -}}
{{- end -}}

{{- range $jobs }}
{{- $name := printf "%s-%s" (include "holdfast.fullname" $) .component }}
{{- $pod := include "holdfast.pod" (dict "root" $ "component" .component "args" .args) }}
{{- $hook := dict }}
{{- if .hook }}
  {{- $hook = dict
        "helm.sh/hook" .hook
        "helm.sh/hook-delete-policy" "before-hook-creation"
        "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- else }}
  {{- /* A Job's pod is immutable, and to `helm template` every revision is an installation. */}}
  {{- $name = printf "%s-%s" $name (sha256sum $pod | trunc 6) }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" $name "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 0
  {{- if .hook }}
  ttlSecondsAfterFinished: 86400
  {{- end }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}
