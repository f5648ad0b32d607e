# Commands and options that this release added.
- line: agent try job.yaml --site site.yaml --backend process --state-dir state/ --train --yes
- line: verify model.safetensors --record model.record.json
