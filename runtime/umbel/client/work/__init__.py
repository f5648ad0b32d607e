"""Runs training tasks, from model download to result upload. Start with `task_runner`."""
