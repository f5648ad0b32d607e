# The entrance, which this release added.
entrance:
  url: https://umbel.example.org
  type: Ingress
  className: traefik
  tlsSecret: entrance-tls
  annotations: {example.org/team: research}
