# Pausing, and approvals in the site file, which this release added.
silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
  pauseAfterSeconds: 600
  approvedRequests:
    - {job: research/digits, digest: 5b1f0c9e7a3d48b2a6c4e0f19d8b7a35c2e6f4d0918a7b3c5e2d1f0a9b8c7d6e}
datasets:
  digits: {path: /data/digits}
process:
  container: {program: podman}
