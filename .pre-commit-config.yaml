# Optional: after `pre-commit install`, each commit is checked and formatted by ruff, and each push by `make lint`.
# The hooks use the tools in .venv, so they have the versions that CI has. `make lint` installs them.
default_install_hook_types: [pre-commit, pre-push]
default_stages: [pre-commit]
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix
        language: system
        types: [python]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format
        language: system
        types: [python]
      - id: lint
        name: types and layers
        entry: make lint
        language: system
        pass_filenames: false
        always_run: true
        stages: [pre-push]
