apiVersion: v2
name: umbel-hub
description: The hub of a federation - CustomResourceDefinitions, the operator, its RBAC permissions, its alerts
type: application
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.30.0-0"
keywords: [federated-learning, machine-learning, privacy]
