apiVersion: v2
name: pgproxy
description: Connection pooling and load balancing in front of PostgreSQL servers that another tool manages
type: application
version: 1.6.0
# The image has no shell, so the preStop hook needs the sleep action of Kubernetes 1.30.
kubeVersion: ">= 1.30.0-0"
