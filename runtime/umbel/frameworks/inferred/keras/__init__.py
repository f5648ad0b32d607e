"""The state of a Keras script: schedules, optimizers, callbacks, frozen layers and adapted statistics.

Begin at `keras_schedules`.
"""
