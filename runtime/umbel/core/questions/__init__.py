"""Asks and answers the questions of a program, without IO or clock. Start with `engine`."""
