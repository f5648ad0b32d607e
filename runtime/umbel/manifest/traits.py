"""What a strategy does or needs. Other code asks for a trait, and not for a strategy's name.

`strategies` gives each built-in strategy its traits, and `compatibility` has the settings that a trait rules out.
"""

from enum import Enum


class Trait(Enum):
    """A property of a strategy. Its value continues a sentence that begins with the strategy's name."""

    PLAIN_MEAN = "only averages at the server"
    ADAPTIVE_STEP = "moves weights of any scale by about its learning rate"
    SINGLE_UPDATES = "looks at single updates"
    DROPS_EXTREMES = "drops the extreme values of each component"
    NEIGHBOURS = "scores each update by its nearest neighbours"
    EVERY_UPDATE = "changes the model after every update"
    SILO_STATE = "keeps state in each silo"
    PERSONAL_MODEL = "keeps a whole model for each client"
    MEMBER_COUNT = "needs the number of all members"
    STEP_COUNTS = "needs the number of local steps"
    DECLARED_SOLVER = "needs SGD with the declared momentum in the silos"
    PLAIN_SGD = "needs plain SGD in the silos"
    SETS_WEIGHTS = "sets the weights between local steps"
    INNER_OPTIMIZER = "keeps the silos' optimizers from round to round"
    TRAINING_LOSS = "needs each silo's loss before training"
