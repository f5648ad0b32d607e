"""The command `umbel`. Begin at `main`, which lists the subcommands, and imports each only when it is used."""
