"""The script of the demo's training job: softmax regression that predicts a penguin's species from a silo's table."""

import csv
import sys

import numpy as np

from umbel import script

SPECIES = ["Adelie", "Chinstrap", "Gentoo"]
FEATURES = script.data(features=["bill_length_mm", "bill_depth_mm", "flipper_length_mm"]).features
CENTER = [44, 17, 200]  # the same in every silo, as is the scale
SCALE = [5, 2, 14]
LEARNING_RATE = 0.3

with open(sys.argv[1], newline="") as file:
    rows = [row for row in csv.DictReader(file) if all(row[name] for name in FEATURES)]
x = (np.array([[float(row[name]) for name in FEATURES] for row in rows]) - CENTER) / SCALE
y = np.array([SPECIES.index(row["species"]) for row in rows])
held_out = np.arange(0, len(rows), 4)
training = np.delete(np.arange(len(rows)), held_out)
model = {"weight": np.zeros((len(FEATURES), len(SPECIES))), "bias": np.zeros(len(SPECIES))}


def probabilities(features):
    odds = np.exp(features @ model["weight"] + model["bias"])
    return odds / odds.sum(axis=1, keepdims=True)


for _ in script.rounds(range(20), model, examples=len(training)):
    for batch in script.steps(np.array_split(np.random.permutation(training), 5)):
        error = probabilities(x[batch]) - np.eye(len(SPECIES))[y[batch]]
        model["weight"] -= LEARNING_RATE * x[batch].T @ error / len(batch)
        model["bias"] -= LEARNING_RATE * error.mean(axis=0)
    script.exchange()
    predicted = probabilities(x[held_out])
    loss = -np.log(predicted[np.arange(len(held_out)), y[held_out]]).mean()
    script.report(len(held_out), loss=loss, accuracy=(predicted.argmax(axis=1) == y[held_out]).mean())
