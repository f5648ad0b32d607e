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

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}
  - toc:
      permalink: true
      toc_depth: 3
      # The anchors that a forge makes.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

# Monitoring links each runbook.
not_in_nav: /runbooks/

nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - Demo: demo.md
  - How-to:
      - Train:
          - frameworks.md
          - writing-a-client.md
          - choosing.md
          - flower.md
          - metrics.md
          - medical-images.md
          - large-models.md
          - custom-algorithms.md
          - model.md
          - running.md
          - simulation.md
          - examples.md
      - Protect:
          - secure-aggregation.md
          - differential-privacy.md
          - dp-sgd.md
          - audit.md
          - data-protection.md
      - Analyze:
          - analytics.md
          - adjusted-analyses.md
          - multicenter.md
          - tables.md
          - trees.md
          - programs.md
      - Operate:
          - install.md
          - kubernetes.md
          - silos.md
          - configure-a-silo.md
          - hpc.md
          - devices.md
          - platforms.md
          - monitoring.md
      - troubleshooting.md
      - upgrading.md
  - Reference:
      - job.md
      - site.md
      - conditions.md
      - algorithms.md
      - cli.md
      - python.md
      - client-reference.md
      - server.md
      - Hub chart: hub-chart.md
      - Silo chart: silo-chart.md
      - protocol.md
      - http.md
      - secure-aggregation-protocol.md
      - conformance.md
      - support.md
      - sizing.md
      - performance.md
      - glossary.md
  - Concepts:
      - security.md
      - failures.md
      - architecture.md
      - contributing.md
