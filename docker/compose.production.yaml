# One production server: a private host with SQLite and an automatic TLS certificate.
#   DOMAIN=sync.example.com docker compose -f compose.production.yaml up --build --wait
# This compiles the sources, unless HOLDFAST_IMAGE names an image.
# See docs/operations/install.md.
name: holdfast-production # Differs from compose.yaml, so that neither removes the other's containers.

services:
  holdfast:
    image: ${HOLDFAST_IMAGE:-localhost/holdfast:production}
    extends: { service: "${HOLDFAST_IMAGE:+no-}build" }
    profiles: !reset []
    # Further settings, such as a bucket. The variables below override this file.
    env_file:
      - { path: holdfast.env, required: false }
    environment:
      HOLDFAST_TLS_DOMAIN: ${DOMAIN:?set DOMAIN to the DNS name of this server}
      # Hosting is free for the accounts that you admit.
      HOLDFAST_HOSTING_ENABLED: "true"
      HOLDFAST_HOSTING_FREE: "true"
      HOLDFAST_HOSTING_APPROVAL: "true"
      # At most 4 GiB. With Postgres and a bucket, the host would otherwise have no spool.
      HOLDFAST_FILES_SPOOL_FOLDER: /data
      # A published port cannot reach the container's loopback address.
      HOLDFAST_ADMIN_LISTEN: 0.0.0.0:4442
    ports:
      - "443:4440" # The certificate authority validates the domain on port 443.
      - "127.0.0.1:${CONSOLE_PORT:-4442}:4442" # The console has no TLS.
    volumes: ["data:/data"]
    init: true # As process 1, the host would miss a SIGTERM that arrives in its first moments.
    read_only: true
    tmpfs: ["/tmp:mode=1777"]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    stop_grace_period: 5m # The host flushes to the bucket before it exits.
    healthcheck:
      test: [CMD, holdfast, health]
      interval: 10s
      timeout: 15s
      start_period: 2m
    logging:
      driver: json-file
      options: { max-size: 20m, max-file: "5" }

  # Templates, which never run. A service with a `build` section compiles the sources whenever
  # its image cannot be pulled, so `holdfast` has that section only if HOLDFAST_IMAGE is not set.
  build:
    profiles: [template]
    build:
      context: ..
      dockerfile: docker/Dockerfile
      args: [RUST_IMAGE]
  no-build:
    profiles: [template]
    image: ${HOLDFAST_IMAGE:-}

volumes:
  data:
