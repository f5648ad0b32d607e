"""Trains one silo's part of a job alone: in a trial, and for the baselines of a local run or a simulation.

Start with `training`.

training  the plan, the clients and the rounds
model     the file of the trained model, and its record
local     the trials that `umbel run` and `umbel simulate` do before round 1
"""
