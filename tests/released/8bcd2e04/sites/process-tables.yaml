# A table's escape character and time zone, which this release added.
silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
datasets:
  cohort:
    path: /data/cohort.csv
    table: {columns: [age, admitted], escape: backslash, timeZone: Europe/Stockholm}
process:
  container: {program: podman}
