{{- $name := include "holdfast.fullname" . -}}
{{- $isTls := not (empty .Values.tls.existingSecret) -}}
{{- $health := list "health" (printf "%s://%s:%d/health" (ternary "https" "http" $isTls) $name (int .Values.service.port)) -}}
{{- /* The certificate is for the public name, not the Service's. */ -}}
{{- if $isTls }}{{ $health = append $health "--insecure" }}{{ end -}}

{{- /* doctor checks Postgres, the bucket, the host key and the link to every worker. */ -}}
{{- range $test, $args := dict "doctor" (list "doctor") "service" $health }}
{{- $pod := include "holdfast.pod" (dict "root" $ "component" "test" "args" $args) | fromYaml }}
{{- $annotations := merge (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation") ($pod.metadata.annotations | default dict) }}
---
apiVersion: v1
kind: Pod
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" (printf "%s-test-%s" $name $test) "labels" $pod.metadata.labels "annotations" $annotations) | nindent 2 }}
{{- /* toYaml would drop the quotes of a wallet address, which some parsers then read as a number. */}}
spec: {{- toPrettyJson $pod.spec | nindent 2 }}
{{- end }}
