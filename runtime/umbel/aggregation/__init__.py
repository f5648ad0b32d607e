"""Validates the silos' results, sums them exactly, and decides which sums may be published.

Start with `round_aggregation`, which collects the updates of one round in an `accumulator`. `strategy` is the interface
for turning their mean into the next model, and `release` applies the privacy thresholds to metrics.
`partial_metrics` rounds the results of test silos. `gains` computes the gain over a baseline, `blur` adds noise to it,
and `fixed_point` encodes the answers to a program.
"""
