"""The expressions of an analysis: a step's `where` and a column's `compute`. Begin with `grammar`.

`grammar` parses one into a tree, and `checks` finds its faults before any silo is asked. The silos evaluate the tree
with `umbel.tables.expressions`. An expression is never run as code.
"""
