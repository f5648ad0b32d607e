# How today differs on purpose from each supported release. `lines` are patterns for what `hack/surface.py` prints as
# gone, and with `--rights` and `--behavior`. Each has to match, and nothing else may be printed.
#
# A difference that somebody has to act on needs a gain for users as its reason, and a step in docs/upgrades.

c16113df:  # 0.11.0
  gone: []
  rights: []
  behavior:
    - reason: A container that requests no GPU gets none, whatever its image sets.
      lines:
        - "+ one-machine, *: --env=NVIDIA_VISIBLE_DEVICES=void"
