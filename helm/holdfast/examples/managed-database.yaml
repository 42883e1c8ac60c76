# Amazon RDS, S3 through the service account's IAM role, and a network load balancer that passes
# TLS through to the front-ends. docs/operations/postgres.md has notes on other database providers.
image:
  repository: 111122223333.dkr.ecr.eu-central-1.amazonaws.com/holdfast
hostKey:
  existingSecret: holdfast-host-key
postgres:
  # Holds the URL of the writer endpoint, and Amazon's global-bundle.pem as ca.crt.
  existingSecret: holdfast-postgres
  ca:
    existingSecret: holdfast-postgres
  maxConnections: 300
serviceAccount:
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/holdfast
settings:
  bucket:
    url: s3://example/holdfast
    region: eu-central-1
  hosting:
    name: Example Hosting
  tracing:
    otlp-endpoint: http://otel-collector.monitoring:4317
    sample-ratio: 0.001
tls:
  existingSecret: holdfast-tls
# cert-manager creates and renews that Secret. Its issuer must use the DNS-01 challenge, because the
# load balancer has no HTTP port.
extraObjects:
  - apiVersion: cert-manager.io/v1
    kind: Certificate
    metadata:
      name: '{{ include "holdfast.fullname" . }}'
    spec:
      secretName: "{{ .Values.tls.existingSecret }}"
      dnsNames: [sync.example.com]
      issuerRef: {kind: ClusterIssuer, name: letsencrypt}
# The load balancer sends connections straight to the pods, and can take minutes to accept one. A
# rollout could replace every front-end in that time, unless the pods have the readiness gate of the
# AWS Load Balancer Controller. Turn it on before you install:
#
#   kubectl label namespace holdfast elbv2.k8s.aws/pod-readiness-gate-inject=enabled
#
# Only pods that are created after the load balancer get the gate, which includes those of every
# upgrade. `kubectl get pods -o wide` shows it. Give such an upgrade a longer --timeout.
service:
  type: LoadBalancer
  port: 443
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-type: external
    service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip
    service.beta.kubernetes.io/aws-load-balancer-target-group-attributes: preserve_client_ip.enabled=true
front:
  autoscaling: {enabled: true, minReplicas: 3, maxReplicas: 6}
  # A cloud load balancer needs longer to remove a target.
  preStopSeconds: 60
worker:
  autoscaling: {enabled: true, minReplicas: 3, maxReplicas: 12}
  resources:
    requests: {cpu: 1, memory: 4Gi}
    limits: {memory: 4Gi}
serviceMonitor:
  enabled: true
prometheusRule:
  enabled: true
dashboards:
  enabled: true
