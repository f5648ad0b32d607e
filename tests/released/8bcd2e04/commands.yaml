# Commands and options that this release added.
- line: submit study/ --push images.example.org/umbel/study --builder buildah --out results --replace --quiet
- line: submit study/ --no-build --namespace research
- line: agent diff study train.py --against earlier --site site.yaml --plain-http
- line: agent pending --new --site site.yaml
- line: agent service --start --cron --site site.yaml
- line: agent join hospital-a.bundle --start --container podman --images images.example.org/umbel/* --data cohort=cohort/
