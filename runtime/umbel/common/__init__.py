"""Small helpers that the other folders and the control plane share. They import nothing else of Umbel.

There is no order in which to read them: open the one that your code imports.
"""
