"""Simulates a job with virtual clients in virtual time. One process trains a population of any size.

Start with `simulator`.
"""
