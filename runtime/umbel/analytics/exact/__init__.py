"""Disclosure control for exact results: rejects a step that would reveal a group of fewer than `minExamples` rows.

Start with `describe`.

This package is frozen: fix bugs, but add no new cases. `describe`, `models` and `curves` are the steps.

Suppressing small counts (`umbel.analytics.suppression`) is not enough. A regression can fit one patient exactly, and
two means over almost the same rows reveal the rows in which they differ. Neither shows in a count, and rules about
how columns are coded can always be avoided by coding them differently.

So these checks look at what a reader could compute. A mean or a regression publishes weighted sums of an outcome, and a
reader can combine these sums freely. `umbel.analytics.leverage` finds out whether some combination covers only a few
rows. `outcome_check` applies that to one fitted model, and `union` to everything that the steps of a job declare in
`publications`. `steps` has the subset of checks that silos on earlier releases support. `derived` applies the check to
columns with a common source. `questions` and `row_weights` are what the silos compute for these checks. `recodings`
tells `union` which columns have the same values in another coding. `rare_parts` looks inside expressions.

The guarantee covers what readers of a result can learn within one job. The server sees every sum before these checks,
and different jobs are not compared. docs/reference/disclosure.md lists what remains possible.
"""
