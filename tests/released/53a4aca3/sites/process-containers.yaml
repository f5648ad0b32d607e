silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
  scripts: ["*"]
  privacy: {minExamples: 11}
  maxClients: 1                     # jobs and trials take turns
datasets: {chest-ct: {path: /srv/scans/ct}}
process:
  container: {program: podman}      # or docker, or apptainer
