# OpenShift, under the restricted-v2 security context constraint. OpenShift creates a Route from
# the Ingress.
image:
  repository: registry.example.com/holdfast
hostKey:
  existingSecret: holdfast-host-key
postgres:
  existingSecret: holdfast-postgres
  ca:
    existingSecret: holdfast-postgres
bucket:
  existingSecret: holdfast-bucket
settings:
  bucket:
    url: s3://example/holdfast
    endpoint: https://s3.example.com
  proxy:
    addresses: [10.128.0.0/14]  # the addresses from which the routers connect
# OpenShift assigns these ids from the namespace's range.
podSecurityContext:
  runAsUser: null
  runAsGroup: null
  fsGroup: null
ingress:
  enabled: true
  className: openshift-default
  host: sync.example.com
  tlsSecret: holdfast-tls
networkPolicy:
  publicFrom:
    - namespaceSelector: {matchLabels: {policy-group.network.openshift.io/ingress: ""}}
