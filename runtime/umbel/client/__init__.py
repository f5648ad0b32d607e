"""The client program, which participates in a job for one silo or device. `umbel client` starts it.

Start with `connection.training_member`, which joins the job, and follow a task into `work.task_runner`.

A client has two processes: the wire process talks to the server, and the user's process runs the user's code. The
layers are listed from the top, and each imports only from lower layers.

The wire process, which implements the protocol:

connection      main loop: joins the job, and reconnects until it has ended
work            does one task: fetches its model, calls the user's process, and sends the result
privacy         enforces the terms that the silo has approved
eligibility     decides whether a device may connect and work now
protocol        protocol messages, the running task with its buffers, and the current session

The user's process:

usercode        main loop: handles requests one at a time
checked_client  calls the user's client for a task, and stores the resulting state
initial         creates the initial model; the server runs it as a separate program
loader          imports the user's client
scripts         wraps a training script, which runs in a third process, as a client

Shared by both processes:

ranks           coordinates the processes of a client that trains on several devices
storage         the silo's state and models on disk
environment     the working directory, variables and GPUs of the user's code
channel         starts the user's process, and provides inter-process requests and shared memory
reporting       notices and status for the silo's administrator and agent
fused_loops     starts the compiled loops for a large model
"""
