"""Starts child processes, communicates with them, and prevents orphans. Start with `child`.

child       a child process that serves requests, and its protocol
spawn       starts a module, as a fork if it can
popen       starts a module in a new interpreter
lifeline    terminates a child when its parent exits; used by `spawn` and `popen`
scheduler   keeps a batch scheduler's TERM from ending the user's code
"""
