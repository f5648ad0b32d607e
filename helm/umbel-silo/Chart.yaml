apiVersion: v2
name: umbel-silo
description: One silo of a federation - its agent, what the silo's administrator allows, its data sets
type: application
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.30.0-0"
keywords: [federated-learning, machine-learning, privacy]
