# Command lines with the options that this release added.
- line: agent pending --json --site site.yaml
- line: agent run --site site.yaml --log-level debug
- line: hub backup backups/ --keep 7
- line: hub status --json
- line: model list --json
- line: silo list --json
- line: status ct --json
- line: submit job.yaml --no-wait --yes
