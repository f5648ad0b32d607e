# A key of `config` in the pattern of a script, which this release added.
silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
  scripts: ["train.py --data {data} --lr {lr}"]
  servers: [{cidr: 192.0.2.0/24, ports: [8443]}]
datasets:
  ward: {volumeClaim: exports, subPath: ward.csv}
