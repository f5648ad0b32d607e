"""The server of one job: the process around `umbel.core.coordinator`. It does not depend on Kubernetes.

Start with `job_server`. The layers are listed from the top, and none imports from a higher layer.

1. The process, from its options to its exit code: `app`, `job_file`, and `hardening` for its limits.
2. Main loops, which connect the components: `job_server` for training, `programs` for a program.
3. Request handling: `handlers` for clients; `ports`, `endpoints` and `operator_control` for the operator.
4. The engine's host: `engine_driver` executes its actions; `starting_state`, `state_saver` and `model_records`; at the
   end, `model_output` and `final_status`.
5. Runtime state: `members`, their `uploads` or the `spool`, and `served_model`; `speedups` sizes them.
6. Reporting: `telemetry` for the status, metrics and logs, and `tracking` for experiment trackers.
7. Files, processes and threads: `storage`, `initial_model`, `initial_process`, `code_check` and `worker_thread`.
8. Plain data and pure functions: `options`, the protocol's `messages`, `released_rounds` and their `curve`.
"""
