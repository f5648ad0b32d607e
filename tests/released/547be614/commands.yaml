# Commands and options that this release added.
- line: client --server https://fleet.example.org --tls tls/ --client client:app --state state/ --jobs 2
- line: agent join hospital-a.bundle --site site.yaml --start
- line: agent prune --include-newest --dry-run --site site.yaml
