"""The modules of hack/mutants.py.

`checkout` finds the changed lines and copies the checkout. `sandbox` runs pytest in that copy, with `plugin`.
`baseline` records which tests execute each line, and `sampling` draws the mutants.
"""
