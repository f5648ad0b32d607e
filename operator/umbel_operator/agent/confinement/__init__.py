"""Verifies a job's isolation from inside its container. Start with `probe`.

probe         the script that runs in the job's image
probe_report  the script's invocation and report format
additions     finds what the engine or the site's options have added (no IO)
findings      compares the report with the isolation guarantees (no IO)
probe_result  keeps the latest findings of each dataset, for `check` and the page for a data owner
in_pod        the init container that runs the script in a pod (no IO)
"""
