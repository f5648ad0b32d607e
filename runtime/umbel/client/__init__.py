"""The program that takes part in a job for one silo or device. `umbel client` starts it.

Begin at `connection.training_member`, which joins the job, and follow a task into `work.task_runner`.

In the wire process, which talks to the server:

connection      joins the job, and reconnects until it has ended
work            fetches a task's model, has the task done, and sends the result
privacy         holds the client to the terms that its silo has approved
eligibility     decides whether a device may work now
usercode        starts the user's process, and carries requests to it

In the user's process:

loader          imports the user's client
checked_client  calls it for a task, and stores the state that it leaves
scripts         presents a script, which has a third process, as a client
ranks           coordinates the processes of a client that trains on several devices

In both:

storage         the silo's state and models on disk
reporting       what the silo's own people and its agent are told
environment     the working directory, variables and GPUs of the user's code
fused_loops     starts the compiled loops for a large model

`initial` is a program of its own, by which a server makes the initial model.
"""
