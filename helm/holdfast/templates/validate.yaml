{{- /* Checks that values.schema.json cannot express, or cannot explain. Renders nothing. */ -}}
{{- $errors := list -}}
{{- $settings := include "holdfast.flatten" (list .Values.settings) | fromYaml -}}

{{- if eq (toString .Values.enabled) "false" -}}
  {{- $errors = append $errors "enabled=false has no effect by itself: name it as the condition of the parent chart's dependency" -}}
{{- end -}}
{{- if not .Values.image.repository -}}
  {{- $errors = append $errors "image.repository is required: build docker/Dockerfile and push it to your registry" -}}
{{- end -}}
{{- if not .Values.hostKey.existingSecret -}}
  {{- $errors = append $errors "hostKey.existingSecret is required: name the Secret that holds the host key" -}}
{{- end -}}
{{- if not .Values.postgres.existingSecret -}}
  {{- $errors = append $errors "postgres.existingSecret is required: name the Secret that holds the connection string" -}}
{{- end -}}
{{- if not (regexMatch "^(s3|gs|az)://[^/]" (get $settings "bucket.url")) -}}
  {{- $errors = append $errors "settings.bucket.url is required: use s3://bucket/prefix, gs://bucket/prefix or az://container/prefix" -}}
{{- end -}}
{{- if and (hasPrefix "http://" (get $settings "bucket.endpoint")) (ne (get $settings "bucket.allow-http") "true") -}}
  {{- $errors = append $errors "settings.bucket.endpoint is not encrypted: use https://, or set settings.bucket.allow-http" -}}
{{- end -}}
{{- if and (eq (get $settings "hosting.free") "true") (not (get $settings "hosting.accounts")) (ne (get $settings "hosting.approval") "true") -}}
  {{- $errors = append $errors "settings.hosting.free needs settings.hosting.accounts or settings.hosting.approval, or anyone could use the host" -}}
{{- end -}}
{{- $price := get $settings "billing.price-per-gb" -}}
{{- range $name, $isSet := dict "settings.billing.price-per-gb" $price "mail.existingSecret" .Values.mail.existingSecret -}}
  {{- if and $isSet (or (ne (get $settings "hosting.enabled") "true") (eq (get $settings "hosting.free") "true")) -}}
    {{- $errors = append $errors (printf "%s needs paid hosting: set settings.hosting.enabled, and not settings.hosting.free" $name) -}}
  {{- end -}}
{{- end -}}
{{- if and (eq (get $settings "free-tier.enabled") "true") (not $price) -}}
  {{- $errors = append $errors "settings.free-tier.enabled needs settings.billing.price-per-gb, so that users can pay for more" -}}
{{- end -}}
{{- $frontSettings := include "holdfast.flatten" (list .Values.settings .Values.front.settings) | fromYaml -}}
{{- if ne (empty .Values.turn.existingSecret) (empty (get $frontSettings "mailbox.turn-urls")) -}}
  {{- $errors = append $errors "TURN needs both turn.existingSecret and settings.mailbox.turn-urls" -}}
{{- end -}}
{{- if .Values.stripe.existingSecret -}}
  {{- if not $price -}}
    {{- $errors = append $errors "stripe.existingSecret needs settings.billing.price-per-gb" -}}
  {{- end -}}
  {{- if lt (get $settings "billing.min-payment" | default "5" | float64) 0.5 -}}
    {{- $errors = append $errors "settings.billing.min-payment is below Stripe's minimum: set it to at least 0.50" -}}
  {{- end -}}
{{- end -}}
{{- if ne (empty .Values.wallet.existingSecret) (empty (get $settings "wallet.address")) -}}
  {{- $errors = append $errors "wallet.existingSecret and settings.wallet.address need each other: set both or neither" -}}
{{- end -}}
{{- range $key, $address := pick $settings "wallet.address" "wallet.token" -}}
  {{- if not (regexMatch "^0x[0-9a-fA-F]{40}$" $address) -}}
    {{- $errors = append $errors (printf "settings.%s must be 0x and 40 hexadecimal digits: quote it, because YAML can read it as a number" $key) -}}
  {{- end -}}
{{- end -}}
{{- if .Values.wallet.existingSecret -}}
  {{- if not $price -}}
    {{- $errors = append $errors "wallet.existingSecret needs settings.billing.price-per-gb" -}}
  {{- end -}}
  {{- $isKnownChain := has (get $settings "wallet.chain-id") (list "" "8453" "84532") -}}
  {{- if not (or $isKnownChain (and (get $settings "wallet.chain-name") (get $settings "wallet.token"))) -}}
    {{- $errors = append $errors "a chain other than Base or Base Sepolia needs settings.wallet.chain-name and settings.wallet.token" -}}
  {{- end -}}
{{- end -}}
{{- if ne (empty .Values.mail.existingSecret) (empty (get $settings "mail.from")) -}}
  {{- $errors = append $errors "mail.existingSecret and settings.mail.from need each other: set both or neither" -}}
{{- end -}}
{{- if and (or .Values.stripe.existingSecret .Values.mail.existingSecret) (not (include "holdfast.url" .)) -}}
  {{- $errors = append $errors "Stripe and mail need the public address: set settings.hosting.url, ingress.enabled or httpRoute.enabled" -}}
{{- end -}}
{{- range $name, $route := pick .Values "ingress" "httpRoute" -}}
  {{- if and $route.enabled (not $route.host) -}}
    {{- $errors = append $errors (printf "%s.host is required with %s.enabled" $name $name) -}}
  {{- end -}}
  {{- if and $route.enabled (not (get $settings "proxy.addresses")) -}}
    {{- $errors = append $errors (printf "settings.proxy.addresses is required with %s.enabled: list the proxy's address ranges, or all clients share one rate limit" $name) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.httpRoute.enabled (not .Values.httpRoute.parentRefs) -}}
  {{- $errors = append $errors "httpRoute.parentRefs is required with httpRoute.enabled: name the Gateway and its HTTPS listener" -}}
{{- end -}}
{{- if and .Values.prometheusRule.enabled (not .Values.serviceMonitor.enabled) -}}
  {{- $errors = append $errors "prometheusRule.enabled needs serviceMonitor.enabled, which sets the job label that the alerts select" -}}
{{- end -}}
{{- if and .Values.maintenance.command (not .Values.maintenance.enabled) -}}
  {{- $errors = append $errors "maintenance.command needs maintenance.enabled, which stops the cluster" -}}
{{- end -}}
{{- if and .Values.maintenance.command (not (include "holdfast.isMigrationHook" .)) -}}
  {{- $errors = append $errors "maintenance.command would not wait for the migration with migration.preInstallHook=false: install with only maintenance.enabled, and add the command in an upgrade" -}}
{{- end -}}
{{- $families := .Values.service.ipFamilies | default list -}}
{{- $familyPolicy := .Values.service.ipFamilyPolicy | default "" -}}
{{- if and (gt (len $families) 1) (not (hasSuffix "DualStack" $familyPolicy)) -}}
  {{- $errors = append $errors "service.ipFamilies has two entries: set service.ipFamilyPolicy to PreferDualStack or RequireDualStack" -}}
{{- end -}}
{{- if and (eq .Values.listenAddress "0.0.0.0") (or (has "IPv6" $families) (hasSuffix "DualStack" $familyPolicy)) -}}
  {{- $errors = append $errors "the Service asks for IPv6, but listenAddress accepts only IPv4: set listenAddress to \"[::]\"" -}}
{{- end -}}
{{- if not (regexMatch "^([0-9]+[hms])*$" (get $frontSettings "limits.drain-timeout")) -}}
  {{- $errors = append $errors "the chart cannot derive the grace period from settings.limits.drain-timeout: use the units h, m and s without spaces, such as 45s or 1m30s" -}}
{{- end -}}
{{- $connections := include "holdfast.connections" . | int -}}
{{- if gt $connections (int .Values.postgres.maxConnections) -}}
  {{- $errors = append $errors (printf "the pods may need %d Postgres connections during an upgrade, but postgres.maxConnections is %d: raise it together with max_connections, or lower the replicas or store.connections" $connections (int .Values.postgres.maxConnections)) -}}
{{- end -}}

{{- range $role := list "front" "worker" -}}
  {{- $own := get $.Values $role -}}
  {{- if $own.autoscaling.enabled -}}
    {{- if gt (int $own.autoscaling.minReplicas) (int $own.autoscaling.maxReplicas) -}}
      {{- $errors = append $errors (printf "%s.autoscaling.minReplicas exceeds maxReplicas" $role) -}}
    {{- end -}}
    {{- if not (or (dig "requests" "cpu" "" $own.resources) (dig "limits" "cpu" "" $own.resources)) -}}
      {{- $errors = append $errors (printf "%s.autoscaling needs %s.resources.requests.cpu" $role $role) -}}
    {{- end -}}
  {{- end -}}
  {{- range $key, $_ := include "holdfast.flatten" (list $own.settings) | fromYaml -}}
    {{- if regexMatch "^((hosting|billing|free-tier|stripe|wallet|mail)\\.|bucket\\.url$)" $key -}}
      {{- $errors = append $errors (printf "%s.settings.%s must be the same for both roles: move it to settings" $role $key) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $managed := dict
      "^(role|data|bucket\\.folder|link\\.advertise)$" "remove it"
      "^(metrics-|link\\.)?listen$" "use listenAddress"
      "^admin-listen$" "use admin.expose"
      "^host-key$" "use hostKey.existingSecret"
      "^store\\.url(-file)?$" "use postgres.existingSecret"
      "^bucket\\.(secret|secret-file|key-id-file)$" "use bucket.existingSecret"
      "^bucket\\.ca-file$" "use bucket.ca.existingSecret"
      "^stripe\\.(secret-key|webhook-secret)(-file)?$" "use stripe.existingSecret"
      "^wallet\\.rpc-url(-file)?$" "use wallet.existingSecret"
      "^mailbox\\.turn-secret(-file)?$" "use turn.existingSecret"
      "^mail\\.url(-file)?$" "use mail.existingSecret"
      "^mail\\.ca-file$" "use mail.ca.existingSecret"
      "^tls\\.(certificate|key)-file$" "use tls.existingSecret"
      "^tls\\.(domain|acme-.*)$" "the pods have no data folder for a certificate, so use cert-manager and tls.existingSecret" -}}
{{- range $key, $_ := include "holdfast.flatten" (list .Values.settings .Values.front.settings .Values.worker.settings) | fromYaml -}}
  {{- range $pattern, $remedy := $managed -}}
    {{- if regexMatch $pattern $key -}}
      {{- $errors = append $errors (printf "the chart manages the setting %s: %s" $key $remedy) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $reports := list (include "holdfast.checkResources" .) -}}
{{- range list "front" "worker" "maintenance" -}}
  {{- with (include "holdfast.pod" (dict "root" $ "component" . "args" (list "serve")) | fromYaml).spec -}}
    {{- $reports = append $reports (include "holdfast.checkPod" .) -}}
  {{- end -}}
{{- end -}}
{{- if .Values.ingress.enabled -}}
  {{- $reports = append $reports (include "holdfast.checkIngressBackend" .) -}}
{{- end -}}
{{- if ne (toString .Values.checkSecrets) "false" -}}
  {{- $reports = append $reports (include "holdfast.checkSecrets" .) -}}
{{- end -}}
{{- $errors = concat $errors (join "\n" $reports | splitList "\n" | compact | uniq) -}}

{{- with $errors -}}
  {{- fail (printf "invalid values (see docs/operations/kubernetes.md):\n- %s" (join "\n- " .)) -}}
{{- end -}}
