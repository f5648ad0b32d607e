# `make docs` builds the manual into build/site. The site loads nothing from elsewhere. It opens from a folder, but its
# search needs a web server, such as `mkdocs serve`.
site_name: Umbel
site_dir: build/site
strict: true
use_directory_urls: false
hooks: [hack/mkdocs_hooks.py]
extra_css: [assets/manual.css]

theme:
  name: material
  font: false
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: teal}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: teal}
  features: [navigation.tabs, navigation.footer, content.code.copy]

plugins:
  - search
  - mkdocstrings:
      enable_inventory: false
      handlers:
        python:
          paths: [runtime]
          options:
            allow_inspection: false  # reads the sources only, so the build needs no framework
            extensions: [hack/mkdocs_examples.py]
            docstring_options: {warn_missing_types: false}
            docstring_section_style: list
            filters: ["!^_"]
            heading_level: 3
            line_length: 100
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_overloads: false
            show_root_heading: true
            show_root_members_full_path: true
            show_signature_annotations: true
            show_source: false

markdown_extensions:
  - attr_list
  - mkdocs-click
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub and GitLab.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

# Monitoring links each runbook.
not_in_nav: |
  /runbooks/

nav:
  - Home:
      - index.md
      - topics.md
      - how-it-works.md
      - tutorial.md
      - demo.md
      - first-federation.md
      - troubleshooting.md
      - upgrading.md
      - upgrades/0.12.md
      - upgrades/0.11.md
      - changelog.md
  - Train:
      - train/scripts.md
      - train/tabular.md
      - train/frameworks.md
      - train/lightning.md
      - train/hugging-face.md
      - train/language-models.md
      - train/writing-a-client.md
      - train/running.md
      - train/kubernetes.md
      - train/waiting.md
      - train/images.md
      - train/change-a-job.md
      - train/model.md
      - train/load-a-model.md
      - train/evaluation.md
      - train/bias.md
      - More guides:
          - train/choosing.md
          - train/scripts-on-gpus.md
          - train/weights.md
          - train/slow-silos.md
          - train/simulation.md
          - train/compare.md
          - train/gain.md
          - train/study.md
          - train/metrics.md
          - train/early-stopping.md
          - train/tracking.md
          - train/object-store.md
          - train/pipelines.md
          - train/nightly.md
          - train/other-machines.md
          - train/medical-images.md
          - train/detection.md
          - train/pretrained.md
          - train/shared-weights.md
          - train/large-models.md
          - train/fsdp.md
          - train/spool.md
          - train/flower.md
          - train/custom-algorithms.md
          - train/examples.md
  - Analyze:
      - analyze/analytics.md
      - analyze/adjusted-analyses.md
      - analyze/propensity.md
      - analyze/multicenter.md
      - analyze/tables.md
      - analyze/trees.md
      - analyze/programs.md
  - Run the hub:
      - install.md
      - hub/silos.md
      - hub/entrance.md
      - hub/monitoring.md
      - hub/backup.md
      - disk-space.md
      - More guides:
          - hub/gitops.md
          - hub/platforms.md
          - hub/teams.md
          - hub/failures.md
          - hub/devices.md
          - hub/ca.md
          - hub/submitters.md
          - hub/logs.md
          - hub/traces.md
          - uninstall.md
  - Run a silo:
      - silo/one-machine.md
      - silo/kubernetes.md
      - silo/configure-a-silo.md
      - silo/datasets.md
      - silo/approve.md
      - silo/try.md
      - silo/results.md
      - More guides:
          - silo/data.md
          - silo/data-protection.md
          - silo/series.md
          - silo/resources.md
          - silo/gpus.md
          - silo/require-secure-aggregation.md
          - silo/budget.md
          - silo/audit.md
          - silo/data-digest.md
          - silo/hpc.md
          - silo/proxy.md
  - Privacy:
      - security.md
      - advisories.md
      - privacy/secure-aggregation.md
      - privacy/differential-privacy.md
      - privacy/dp-sgd.md
      - privacy/opacus.md
  - Reference:
      - Jobs and commands:
          - reference/job.md
          - reference/cli.md
          - reference/json.md
          - reference/runs.md
          - reference/simulation.md
          - reference/conditions.md
          - reference/failure-codes.md
          - reference/sizing.md
          - reference/limits.md
          - reference/support.md
      - Training code:
          - reference/python.md
          - reference/scripts.md
          - reference/client-reference.md
          - reference/inferred.md
          - reference/preparation.md
          - reference/algorithms.md
          - reference/algorithm-interface.md
      - Models and metrics:
          - reference/model-files.md
          - reference/pooled-metrics.md
          - reference/evaluation-jobs.md
          - reference/results.md
      - Analyses:
          - reference/analysis.md
          - reference/disclosure.md
      - Data sources:
          - reference/table-formats.md
          - reference/databases.md
      - Hub:
          - Hub chart: hub-chart.md
          - reference/objects.md
          - reference/server.md
          - reference/pools.md
          - reference/device-client.md
          - reference/direct.md
          - reference/prometheus.md
      - Silos:
          - reference/site.md
          - Silo chart: silo-chart.md
          - reference/slurm.md
          - reference/confinement.md
          - reference/image-diff.md
      - Privacy and security:
          - reference/threats.md
          - reference/release-rules.md
          - reference/privacy-accounting.md
          - reference/dp-sgd.md
      - Benchmarks:
          - reference/performance.md
          - reference/outcomes.md
          - reference/published-results.md
      - Clients in other languages:
          - reference/protocol.md
          - reference/http.md
          - reference/secure-aggregation-protocol.md
          - reference/conformance.md
      - reference/glossary.md
      - Development:
          - architecture.md
          - contributing.md
          - test-inventory.md
