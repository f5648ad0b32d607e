"""The results of test silos as a paper needs them: estimates, figures and a methods paragraph.

Start with `sections` for the report. `estimates` also serves the console, `umbel.Run` and the export.
"""
