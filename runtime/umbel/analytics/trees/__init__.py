"""Trains gradient-boosted trees from summed histograms.

Start with `program`, whose `boost` runs at the server. `questions.TreeQuestions` answers it in each silo.

Silos send integers only, so the model does not depend on how the rows are split among them.
"""
