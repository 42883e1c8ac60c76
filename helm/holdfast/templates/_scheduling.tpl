{{/*
The tolerations of a front-end or worker, as a YAML list. Takes those from the values.

Kubernetes replaces the pods of a dead node after 300 s by default. These pods have no volume, and
leases fence them, so that wait protects nothing. The chart's entries come first, because the first
match decides, and a toleration without a key would keep a pod on a dead node forever.
*/}}
{{- define "holdfast.serverTolerations" -}}
{{- $keys := list "node.kubernetes.io/unreachable" "node.kubernetes.io/not-ready" -}}
{{- range . -}}
  {{- if eq (.effect | default "NoExecute") "NoExecute" }}{{ $keys = without $keys .key }}{{ end -}}
{{- end -}}
{{- $tolerations := list -}}
{{- range $keys -}}
  {{- $tolerations = append $tolerations (dict "key" . "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 20) -}}
{{- end -}}
{{- concat $tolerations . | toYaml -}}
{{- end }}

{{/*
The affinity of a front-end or worker, as YAML. Takes root, the pod's options and its selector.

Unless the values have their own rule, a role's pods prefer separate zones and nodes. A spread
constraint cannot express that, because it ignores every node without a zone label. The scheduler's
built-in spreading also applies, but it is too weak to outweigh a busy node.
*/}}
{{- define "holdfast.serverAffinity" -}}
{{- $affinity := .options.affinity | default dict -}}
{{- $hasOwnRule := or .options.topologySpreadConstraints (hasKey $affinity "podAntiAffinity") -}}
{{- /* GKE Autopilot refuses anti-affinity in pods that request less than half a CPU. */ -}}
{{- if not (or $hasOwnRule (.root.Capabilities.APIVersions.Has "auto.gke.io/v1")) -}}
  {{- $terms := list -}}
  {{- range $key, $weight := dict "topology.kubernetes.io/zone" 2 "kubernetes.io/hostname" 1 -}}
    {{- /* The hash excludes the pods that a rollout is about to remove. */ -}}
    {{- $term := dict "topologyKey" $key "labelSelector" (dict "matchLabels" $.selector) "matchLabelKeys" (list "pod-template-hash") -}}
    {{- $terms = append $terms (dict "weight" $weight "podAffinityTerm" $term) -}}
  {{- end -}}
  {{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $terms) -}}
{{- end -}}
{{- toYaml $affinity -}}
{{- end }}
