"""Notices and status for the silo's administrator and agent, never sent to the server. Start with `notices`."""
