"""The `umbel` command-line interface. Start with `main`, which lists the subcommands and imports them lazily."""
