"""Cross-field validation of a manifest: incompatible settings and risky settings.

Start with `consistency`. `risks` has the warnings shown before a job starts.
"""
