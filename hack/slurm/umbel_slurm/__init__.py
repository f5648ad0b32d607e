"""Runs real Slurm clusters as local processes, as any user and without systemd or cgroups.

config      the text of slurm.conf and the other configuration files
accounting  job accounting, in a database
processes   daemons with a log, which die with the thread that started them
site        the public interface of a site
"""
