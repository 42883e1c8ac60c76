# A second site in another region; see docs/operations/region.md. Apply this file after the first
# site's values, so that all other settings stay equal, including the public address:
#
#   helm upgrade --install holdfast CHART -f values.yaml -f second-site.yaml \
#     --set maintenance.enabled=true --set prometheusRule.enabled=false
#
# Omit the two flags only after the failover. This cluster's Secrets have the first site's names:
#
#   holdfast-host-key               the same key
#   holdfast-postgres               the standby's URL and CA
#   holdfast-bucket                 a key for the second bucket only
#   holdfast-stripe, holdfast-mail  this site's own API key and login, and the same webhook secret
#   holdfast-tls                    a certificate for the same DNS name
image:
  # A registry that works without the first region.
  repository: registry.west.example.com/holdfast
settings:
  bucket:
    url: s3://example-west/holdfast
    endpoint: https://s3.west.example.com
  proxy:
    # The pod addresses of this cluster's ingress controller.
    addresses: [10.43.0.0/16]
