"""The state of a Keras script: schedules, optimizers, callbacks, frozen layers and adapted statistics.

Start with `keras_schedules`.
"""
