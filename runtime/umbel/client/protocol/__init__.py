"""The client's protocol state: messages, tasks, transfers and the session. Start with `running_task`.

messages        translates between the protocol's messages and the client's own types
running_task    a task from the server, and its progress
reuse           decides whether one task's result can be reused for the next
transfer        the received model, and the update to send
current_link    the current session, which changes with each reconnect
"""
