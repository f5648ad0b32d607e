"""Writes a model in xgboost's JSON format.

A column with `levels` becomes one indicator for each level, named as by `pandas.get_dummies`. xgboost compares the
names, so a level cannot be mistaken for its index.
"""

import json
import math
import re
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.trees.model import BoostingSetup, Tree
from umbel.manifest.fields.analysis import Analysis, Trees

Inputs = Mapping[tuple[str, int | None], Any]  # by column, and the index of the level that an indicator stands for
NO_PARENT = 2**31 - 1
ABOVE_ALL = float(np.finfo(np.float32).max)


def inputs_of(analysis: Analysis, step: Trees) -> dict[tuple[str, int | None], str]:
    """Returns the names of the file's features."""
    inputs: dict[tuple[str, int | None], str] = {}
    taken = set(analysis.features(step))
    for name in analysis.features(step):
        column = analysis.columns[name]
        wanted: dict[int | None, str] = {None: name}
        if column.has_indicators:
            wanted = {index: f"{name}_{level}" for index, level in enumerate(column.categories)}
        for index, wanted_name in wanted.items():
            feature = re.sub(r"[\[\]<\x00-\x1f]", "_", wanted_name)  # xgboost forbids these
            while feature != name and feature in taken:
                feature += "_"
            taken.add(feature)
            inputs[name, index] = feature
    return inputs


def xgboost_json(analysis: Analysis, step: Trees, setup: BoostingSetup, rounds: Sequence[Sequence[Tree]]) -> str:
    names = inputs_of(analysis, step)
    classes = analysis.columns[step.target].categories
    input_indices = {key: index for index, key in enumerate(names)}
    trees = [tree for trees in rounds for tree in trees]
    outputs = len(rounds[0])
    model = {
        "gbtree_model_param": {"num_parallel_tree": "1", "num_trees": str(len(trees))},
        "iteration_indptr": list(range(0, len(trees) + 1, outputs)),
        "tree_info": [*range(outputs)] * len(rounds),
        "trees": [{"id": id_, **_tree(tree, setup, input_indices, cover=step.cover)} for id_, tree in enumerate(trees)],
    }
    # For two classes, xgboost stores a probability and not a margin.
    base = 1 / (1 + math.exp(-setup.base)) if len(classes) == 2 else setup.base
    learner = {
        "attributes": {},
        "feature_names": list(names.values()),
        "feature_types": [],
        "gradient_booster": {"name": "gbtree", "model": model},
        "learner_model_param": {
            "base_score": f"{float(np.float32(base)):.8E}",
            "boost_from_average": "0",
            "num_class": str(len(classes) if outputs > 1 else 0),
            "num_feature": str(len(names)),
            "num_target": "1",
        },
        "objective": _objective(len(classes)),
    }
    return json.dumps({"learner": learner, "version": [2, 0, 0]}, separators=(",", ":"), ensure_ascii=False) + "\n"


def _objective(classes: int) -> dict[str, Any]:
    if classes > 2:
        return {"name": "multi:softprob", "softmax_multiclass_param": {"num_class": str(classes)}}
    return {"name": "binary:logistic" if classes else "reg:squarederror", "reg_loss_param": {"scale_pos_weight": "1"}}


def _tree(tree: Tree, setup: BoostingSetup, input_indices: Inputs, *, cover: bool) -> dict[str, Any]:
    nodes = len(tree.values)
    left = [-1] * nodes
    parents = [NO_PARENT]
    inputs = [0] * nodes
    default_left = [0] * nodes
    # xgboost keeps a leaf's value where an inner node has its threshold.
    conditions = tree.values.astype(np.float64)
    gains = np.zeros(nodes)
    for index, (node, feature, split_bin, missing_left) in enumerate(tree.splits.tolist()):
        name = setup.features[feature].name
        edges = setup.features[feature].edges
        left[node] = 2 * index + 1
        default_left[node] = missing_left
        gains[node] = tree.gains[index]
        parents += [node, node]
        if edges is not None:
            inputs[node] = input_indices[name, None]
            conditions[node] = [*edges, ABOVE_ALL][split_bin]
        else:
            inputs[node] = input_indices[name, split_bin]
            conditions[node] = 0.5
    return {
        "tree_param": {
            "num_deleted": "0",
            "num_feature": str(len(input_indices)),
            "num_nodes": str(nodes),
            "size_leaf_vector": "1",
        },
        "left_children": left,
        "right_children": [child + (child > 0) for child in left],
        "parents": parents,
        "split_indices": inputs,
        "split_conditions": _shorten(conditions),
        "split_type": [0] * nodes,
        "default_left": default_left,
        "base_weights": _shorten(tree.values),
        "loss_changes": _shorten(np.minimum(gains, ABOVE_ALL)),
        "sum_hessian": _shorten(tree.covers * cover),
        **{name: [] for name in ("categories", "categories_nodes", "categories_segments", "categories_sizes")},
    }


def _shorten(values: Any) -> list[float]:
    """Returns the shortest decimals that are the same float32."""
    return [float(str(value)) for value in np.asarray(values, np.float32)]
