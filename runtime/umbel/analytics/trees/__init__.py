"""Gradient-boosted trees from summed histograms. `program.boost` asks, and `questions.TreeQuestions` answers.

Begin with `program`.

Silos send integers only, so the model does not depend on how the rows are split among them.
"""
