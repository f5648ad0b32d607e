# Commands and options that this release added.
- line: initial job.yaml --out initial.safetensors
- line: new --script train.py
- line: run job.yaml --listen hub.example.org:8443 --remote hospital-b
- line: join hospital-b.join job/ --data ward.csv --ranks 2 --server hub.example.org:8443 --out run/
