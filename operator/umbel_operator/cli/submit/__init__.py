"""The work behind `umbel.submit` and `umbel.attach`. It uses the code of `umbel status` and `umbel model`.

Begin at `jobs`.
"""
