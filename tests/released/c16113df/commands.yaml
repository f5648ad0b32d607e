# Command lines of this release, and the defaults of options that they leave out.
- line: new my-job
- line: run job.yaml --out run --data chest-ct=scans --data chest-ct=scans --eligibility silo-1=rules.yaml --eligibility silo-1=rules.yaml --port 8443 --dry-run --quiet
  defaults: {--port: 0}
- line: run --resume run/ --data chest-ct=scans --data chest-ct=scans --eligibility silo-1=rules.yaml --eligibility silo-1=rules.yaml --port 8443 --quiet
- line: server --job job.yaml --state state/ --uid 3f0c7e9a --listen grpcs://127.0.0.1:8443 --tls tls/ --admin 127.0.0.1:9443 --http 127.0.0.1:9090 --trust-domain example.org --operator spiffe://example.org/hub/operator --observer spiffe://example.org/hub/observer --endpoints endpoints.json --path app/ --path app/
  defaults: {--listen: "grpcs://0.0.0.0:8443", --admin: "0.0.0.0:9443", --http: "0.0.0.0:9090", --trust-domain: "umbel.local"}
- line: client --server grpcs://127.0.0.1:8443 --server-name ct.research.umbel.internal --tls tls/ --client client:app --silo silo-1 --dataset chest-ct --data scans/ --state state/ --path app/ --path app/ --pod --while token.txt one --eligibility rules.yaml --report ended.json --stop-seconds 20 --rank-host node-1
  defaults: {--stop-seconds: 10.0}
- line: report run/ --out report.html
- line: agent approve ct-1 ct-2 --site site.yaml --backend process --state-dir state/ --kubeconfig own.kubeconfig --namespace umbel
  defaults: {--backend: "kubernetes"}
- line: agent check --site site.yaml --backend process --hub hub.kubeconfig --hub-secret umbel-hub --volumes --kubeconfig own.kubeconfig --namespace umbel
- line: agent deny ct-1 ct-2 --note 'ask first' --site site.yaml --backend process --state-dir state/ --kubeconfig own.kubeconfig --namespace umbel
  defaults: {--backend: "kubernetes"}
- line: agent join silo-1.bundle --state-dir state/
- line: agent pending --all --site site.yaml --backend process --state-dir state/ --kubeconfig own.kubeconfig --namespace umbel
  defaults: {--backend: "kubernetes"}
- line: agent run --site site.yaml --hub hub.kubeconfig --join silo-1.bundle --backend process --state-dir state/ --hub-secret umbel-hub --kubeconfig own.kubeconfig --namespace umbel --audit-log audit.jsonl --http 127.0.0.1:9090
  defaults: {--backend: "kubernetes"}
- line: agent uninstall --site site.yaml --deployment umbel-agent --pods app=umbel --hub-secret umbel-hub --timeout 60 --kubeconfig own.kubeconfig --namespace umbel
  defaults: {--timeout: 240.0}
- line: hub ca backup authority.pem --namespace umbel --kubeconfig own.kubeconfig --context hub
  defaults: {--namespace: "umbel-system"}
- line: hub ca restore authority.pem --replace --namespace umbel --kubeconfig own.kubeconfig --context hub
  defaults: {--namespace: "umbel-system"}
- line: hub ca rotate --overlap 30 --namespace umbel --kubeconfig own.kubeconfig --context hub
  defaults: {--overlap: 26.0, --namespace: "umbel-system"}
- line: hub check --kubeconfig own.kubeconfig --namespace umbel
  defaults: {--namespace: "umbel-system"}
- line: hub run --kubeconfig own.kubeconfig --namespace umbel --trust-domain example.org --http 127.0.0.1:9090 --join 0.0.0.0:8444 --join-url https://hub.example.org:8444 --api-url https://hub.example.org:6443 --traces http://collector:4318 --traces-headers headers --traces-namespace observability --traces-cidr 10.0.0.0/8 --traces-cidr 10.0.0.0/8 --traces-port 4318 --traces-port 4318
  defaults: {--namespace: "umbel-system", --trust-domain: "umbel.local", --http: "0.0.0.0:8080"}
- line: hub status --namespace umbel --kubeconfig own.kubeconfig --context hub
  defaults: {--namespace: "umbel-system"}
- line: hub uninstall --kubeconfig own.kubeconfig --namespace umbel --deployment umbel-agent --keep --timeout 60
  defaults: {--namespace: "umbel-system", --deployment: "umbel-operator", --timeout: 240.0}
- line: model get ct -o model.safetensors --output model.safetensors --image example.org/control:1 --uid 3f0c7e9a -n umbel --namespace umbel --kubeconfig own.kubeconfig --context hub
- line: model get ct -o model.safetensors -n umbel
- line: model ls -A --all-namespaces -n umbel --namespace umbel --kubeconfig own.kubeconfig --context hub
- line: model ls -A -n umbel
- line: model rm ct --uid 3f0c7e9a -n umbel --namespace umbel --kubeconfig own.kubeconfig --context hub
- line: model rm ct -n umbel
- line: silo add silo-1 --hub https://hub.example.org:6443 --kubeconfig own.kubeconfig --context hub
- line: silo invite silo-1 --hub-url https://hub.example.org:8444 -o silo-1.bundle --output silo-1.bundle --namespace umbel --kubeconfig own.kubeconfig --context hub
  defaults: {--namespace: "umbel-system"}
- line: silo invite silo-1 -o model.safetensors
- line: silo list --kubeconfig own.kubeconfig --context hub
- line: silo remove silo-1 --timeout 60 --kubeconfig own.kubeconfig --context hub
  defaults: {--timeout: 120.0}
- line: silo resume silo-1 --kubeconfig own.kubeconfig --context hub
- line: silo suspend silo-1 --kubeconfig own.kubeconfig --context hub
- line: simulate job.yaml --out run --population 1000 --cohort 10 --dataset part-{client} --seed 3 --workers 2 --quiet
  defaults: {--workers: 1}
- line: compare job.yaml other.yaml --baselines central,local
- line: report run/ --energy energy.yaml
- line: model get ct --best -o best.safetensors
- line: new my-job --template torch
- line: run job.yaml --dry-run --link 10Mbit
- line: run --resume run/ --rounds 40
- line: compare job.yaml other.yaml --seeds 3
- line: build job/ --push registry.example.org/fl/job --builder buildah --no-check
- line: table ward.csv --job job.yaml --decimal , --sheet Patients --rows 5
- line: agent approve research/ct --site site.yaml
- line: agent deny research/ct --site site.yaml --note later
- line: agent fingerprint --site site.yaml
- line: agent ledger --site site.yaml --open ward --spent 3
- line: agent pending --site site.yaml --all
- line: silo invite hospital-a -o hospital-a.bundle
- line: run job.yaml --ranks 2
- line: run job.yaml --dry-run --try-train
- line: report run/ --export tables/
- line: build job/ --push registry.example.org/fl/job --plain-http
- line: client --server grpcs://hub:8443 --tls tls/ --state state/ --client a:b --dataset d --table table.yaml --weight 500 --ranks 2
- line: agent approve research/ct --site site.yaml --digest 3e23e8160039
- line: agent audit --site site.yaml --job research/ct
- line: agent audit --site site.yaml --export
- line: agent ledger --site site.yaml --rebuild
- line: agent show research/ct --site site.yaml --html
- line: agent show --manifest job.yaml --site site.yaml
- line: hub run --submitters-checked
- line: hub uninstall --release umbel
- line: logs ct --pod-label team=research
- line: model report ct --export tables/ --out ct.html
- line: run job.yaml --dry-run --try-restart
- line: run job.yaml --output run/
- line: simulate job.yaml --dry-run --rounds 3 -o run/
- line: status ct --wait --all -n research --context hub
- line: logs ct -n research --pod-label team=research
- line: model list -A
- line: model remove ct -n research
- line: model get ct --out ct.safetensors
- line: silo ls --context hub
- line: silo rm hospital-a
- line: silo invite hospital-a --out bundle.txt
- line: client --server grpcs://hub:8443 --tls tls/ --state state/ --client a:b --dataset d --share-exceptions
- line: agent approve research/ct --site site.yaml --jobs 5 --until 2027-06-30 --vary seed
- line: agent series --site site.yaml --revoke ct
- line: agent metrics research/ct --site site.yaml
- line: agent check --site site.yaml --state-dir state/
- line: hub uninstall --yes --context hub
- line: initial job.yaml --out initial.safetensors
- line: new --script train.py
- line: run job.yaml --listen hub.example.org:8443 --remote hospital-b
- line: join hospital-b.join job/ --data ward.csv --ranks 2 --server hub.example.org:8443 --out run/
- line: agent try job.yaml --site site.yaml --backend process --state-dir state/ --train --yes
- line: verify model.safetensors --record model.record.json
- line: export run/ --best --merge --output exported
- line: agent files wards --site site.yaml --state-dir state/ --output saved
- line: agent deny wards --site site.yaml --timeout 30
- line: agent check --site site.yaml --image images.example.org/umbel/ct:1
- line: agent try job.yaml --site site.yaml --train --share
- line: agent uninstall --backend process
- line: submit study/ --push images.example.org/umbel/study --builder buildah --out results --replace --quiet
- line: submit study/ --no-build --namespace research
- line: agent diff study train.py --against earlier --site site.yaml --plain-http
- line: agent pending --new --site site.yaml
- line: agent service --start --cron --site site.yaml
- line: agent join hospital-a.bundle --start --container podman --images images.example.org/umbel/* --data cohort=cohort/
- line: submit study/ --forget-options
- line: export results/ --out served --state-dict
- line: model prune study --all-users --include-newest --include-unfetched --include-unknown --older-than 30d --yes
- line: model remove study --yes
- line: agent deny study --until-changed --site site.yaml
- line: agent diff study --all --site site.yaml
- line: agent prune --older-than 30d --dry-run --site site.yaml
- line: client --server https://fleet.example.org --tls tls/ --client client:app --state state/ --jobs 2
- line: agent join hospital-a.bundle --site site.yaml --start
- line: agent prune --include-newest --dry-run --site site.yaml
- line: agent pending --json --site site.yaml
- line: agent run --site site.yaml --log-level debug
- line: hub backup backups/ --keep 7
- line: hub status --json
- line: model list --json
- line: silo list --json
- line: status ct --json
- line: submit job.yaml --no-wait --yes
