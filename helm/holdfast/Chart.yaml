apiVersion: v2
name: holdfast
description: A hosting server for Minca, with external Postgres and object storage
type: application
version: 0.5.0
appVersion: 0.5.0
# The image has no shell, so the preStop hook needs the built-in sleep action.
kubeVersion: ">=1.30.0-0"
