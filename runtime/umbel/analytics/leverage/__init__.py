"""The check that a model's terms set no small group of rows apart. It applies to exact and to rounded results.

Begin at `model_check`.
"""
