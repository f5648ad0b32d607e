# The annotations of the entrance's Service, which this release added.
entrance:
  url: https://umbel.example.org
  type: Ingress
  className: traefik
  serviceAnnotations: {example.org/team: research}
