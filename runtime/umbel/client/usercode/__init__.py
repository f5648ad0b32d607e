"""Runs the user's code in a process of its own, as the user's own script would run. Begin with `user_code`.

A client consists of two processes. The first, `umbel client`, speaks to the server. It holds the session, the
eligibility rules and gRPC, and imports none of the user's code. It starts the second process, which calls the user's
functions in its main thread. There Umbel has no gRPC, no event loop and no signal handler, so that workers, signal
handlers and whole frameworks behave as usual. If the second process dies, the current task is declined, and the next
task gets a new one.

Requests and answers are the messages of `umbel.common.processes.child`, one request at a time. Parameters are in memory
that both processes share. A number in that memory tells a call to stop; the user's loop reads it at each step. In a job
with a program, the same process answers questions.

memory              memory that two processes share
control             tells a running call to stop
requests            the requests and answers
process             starts the user's process, passes requests to it, and notices its death
user_code           the session's calls, as ordinary methods
request_loop        the loop in the user's process
training_requests   what that loop does in a training job
question_requests   what it does in a job with a program
led_rank            one rank of a client that trains by DDP or FSDP
shared_imports      lets the silos of a local run share one import of torch
__main__            the start of the user's process
"""
