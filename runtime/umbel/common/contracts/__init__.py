"""Contracts between processes: the names, formats and values on which two programs have to agree.

The two sides may run different releases, so treat a change here like a change to the protocol.

absence_timeout        how long the server, the clients and the operator wait for an absent silo
analysis_trial_result  what the trial of an analysis prints for `umbel agent try`
client_pause           how an agent and its client signal a pause
closing_round          how a script tells the server which round's weights it sends last
continued_job          where a server or client finds the state of the job that it continues
exit_codes             the exit codes by which the agent and the operator decide about a restart
failure_codes          why a silo fails a job rather than give a wrong result
failure_report         what a silo may tell the hub about a failure
gain_baselines         what makes a silo's trial a baseline for a job
job_code               the digests by which a client and the server compare their code
job_states             the states of a job
kept_files             where a client leaves the files that its agent keeps
pinned_keys            the keys with which silos may call a server
protocol_features      the optional features of the wire protocol
script_command         a script's command line as one string
silo_causes            what each reason in a silo's row means
silo_rows              the table of silos in a job's status
snapshot_types         the column types of a database snapshot
subgroup_levels        the limits and labels of subgroups
table_environment      how an agent passes a table's settings to its client
trial_messages         the messages between `umbel agent try` and a trial
"""
