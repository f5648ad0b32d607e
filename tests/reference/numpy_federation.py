"""Federated learning in plain float64 NumPy, by the formulas of the papers and the manual. It imports nothing of Umbel.

It is told which answers entered which round, and nothing about attempts, refusals or restarts: they must leave no
trace. A lossy codec may round at random, so it is also told what arrived. It checks that this is a valid encoding of
its own exact value, and goes on with it. Of differential privacy's noise it is told the standard normal draws.
"""

import copy
from dataclasses import dataclass, field
from fractions import Fraction

import ml_dtypes
import numpy as np
from reference import problem, study

UNIFORM = {"q-FedAvg", "Median", "TrimmedMean", "Krum", "MultiKrum", "FedAsync", "SCAFFOLD", "FedDyn"}

ORDERS = np.arange(21, 220) / 20


def conversion(orders):
    """What is added to a Rényi cost to give ε (Balle et al. 2020, theorem 21)."""
    return np.log((orders - 1) / orders) - (np.log(problem.DELTA) + np.log(orders)) / (orders - 1)


def multipliers(rounds, initial):
    """Returns the noise multipliers of a training and an evaluation. These get nine tenths and one tenth of the budget,
    with room for a tenth more attempts."""
    precision = (2 * (problem.EPSILON - conversion(ORDERS)) / ORDERS).max()
    planned = np.array([rounds, rounds + initial])
    return np.sqrt((planned + np.ceil(planned / 10)) / (precision * np.array([0.9, 0.1])))


def bounded_multiplier(participations):
    """Each of a device's participations gets the same part of the budget."""
    return np.sqrt(participations / (2 * (problem.EPSILON - conversion(ORDERS)) / ORDERS).max())


def least_epsilon(rounds, attempts, initial):
    """``attempts``: how many trainings and evaluations there were."""
    return (ORDERS / 2 * (attempts / multipliers(rounds, initial) ** 2).sum() + conversion(ORDERS)).min()


@dataclass
class Answer:
    """``version``: that of the model which the silo got. ``cut``: the steps after which the time was up. ``received``,
    ``arrived``: its weights and the update after a codec. ``reports``: whether the metrics of its training count."""

    silo: str
    version: int
    cut: int | None = None
    received: np.ndarray | None = None
    arrived: np.ndarray | None = None
    reports: bool = True


@dataclass
class Round:
    """``weights``: those of the new model, which counts as having arrived if it changes by 4-bit differences."""

    updates: list[Answer]
    evaluations: list[Answer] = field(default_factory=list)
    weights: np.ndarray | None = None


@dataclass
class Model:
    weights: np.ndarray
    variance: np.ndarray
    count: int = 0
    control: np.ndarray | float = 0.0


@dataclass
class Silo:
    head: float = 0.0
    trainings: int = 0
    age: np.ndarray | float = 0.0
    residual: np.ndarray | float = 0.0
    unsent: np.ndarray | float = 0.0  # of Int4
    control: np.ndarray | float = 0.0
    own: np.ndarray | None = None
    own_variance: np.ndarray | None = None
    alpha: float = 0.0
    mixture: np.ndarray | None = None


class Federation:
    """``models``: by version. ``metrics``: the losses of training and evaluation in each round, or None where too few
    silos are behind one. ``best``: the round of the best model, and ``best_silos`` the silos' states then. ``by_silo``:
    each silo's held-out loss in each round. ``external``: the test silos' pooled one, or None. ``normal``: returns the
    draws for a place."""

    def __init__(self, case, rounds, normal=None):
        self.normal, (self.z_training, self.z_evaluation) = normal, multipliers(case.total, case.initial)
        if case.max_participations:
            self.z_training = self.z_evaluation = bounded_multiplier(case.max_participations)
        self.case, self.name, self.p = case, case.algorithm, case.parameters
        self.eta = self.p["serverLearningRate"]
        self.dtypes = problem.dtypes(case.dtype, case.mixed)
        self.planned = []  # the steps that each earlier update had planned
        self.master = self.stored(problem.start() + study.prepared(case.prepare))
        self.shifts = {name: study.shift_of(name, case.data, case.prepare) for name in case.silos}
        self.models = [Model(self.master, problem.VARIANCE)]
        self.silos = {name: Silo(alpha=self.p.get("alpha", 0.0)) for name in problem.SILOS}
        self.first, self.second = 0.0, self.p.get("tau", 0.0) ** 2
        self.metrics, self.best, self.best_silos = [], None, {}
        self.by_silo, self.external = [], []
        self._lowest, self._judges = np.inf, set()
        self.initial = self.evaluate_initial() if case.initial else None
        for round_ in rounds:
            self.metrics.append((self.train(round_.updates, round_.weights), self.evaluate(round_.evaluations)))

    def stored(self, values, *, masters=False):
        """Rounds each weight to its tensor's type. The server's ``masters`` have at least 32 bits."""
        dtypes = {name: "f4" if masters and it != "float64" else it for name, it in self.dtypes.items()}
        named = problem.tensors(values + np.zeros(problem.SIZE), self.case.mixed)
        return problem.vector({name: it.astype(dtypes[name]) for name, it in named.items()})

    def wide(self, values):
        """What a silo keeps has the model's widest type, and at least 32 bits."""
        return values if "float64" in self.dtypes.values() else np.asarray(values).astype("f4").astype(float)

    def decoded(self, codec, exact, arrived, priority=None):
        if codec == "None":
            return exact
        slack = 8 * float(ml_dtypes.finfo(self.case.dtype).eps) * max(1.0, np.abs(exact).max()) + 1e-5
        error, allowed = np.abs(arrived - exact), np.abs(exact) / 256
        if codec == "Int8":
            allowed = np.abs(exact).max() / 127
        if codec == "Int4":  # half a step, and the rounding of the scale
            largest = np.repeat(np.abs(exact).reshape(-1, 64).max(axis=1), 64)
            allowed = (largest.max() if self.case.mixed else largest) / 13
        if codec == "TopK":
            assert np.count_nonzero(arrived) == len(exact) // 16
            assert priority[arrived == 0].max() <= priority[arrived != 0].min() + slack
            error[arrived == 0] = 0.0
        assert (error <= allowed + slack).all(), f"{codec} has changed a value by {error.max()}"
        return arrived

    def received(self, model, answer):
        codec = self.case.model_codec
        return self.decoded("None" if codec == "Int4" else codec, model.weights, answer.received)

    # ---- in a silo

    def bias(self, name):
        return self.silos.get(name, Silo()).head + self.shifts[name]

    def steps_of(self, name):
        return 1 if self.case.gradients else problem.STEPS[name]

    def descend(self, name, start, steps, correction=0.0, mu=0.0, anchor=0.0):
        """Returns the update as it is sent, and by how much it means the weights to change."""
        head, weights = self.bias(name), start
        correction = self.stored(correction)
        if self.case.gradients:
            gradient = self.stored(
                self.stored(problem.gradient(name, start, head)) + correction + mu * (start - anchor)
            )
            return -gradient, -self.eta * gradient
        for _ in range(steps):
            pull = correction + mu * (weights - anchor)
            weights = weights - problem.RATE * (problem.gradient(name, weights, head) + pull)
        return self.stored(self.stored(weights) - start), self.stored(weights) - start

    def answer(self, answer):
        """Returns the update, its steps, and the losses of the received model and at the start of the training."""
        name, silo, model = answer.silo, self.silos[answer.silo], self.models[answer.version]
        x = self.received(model, answer)
        start = x if self.case.gradients else self.stored(x + silo.residual)
        steps = answer.cut or self.steps_of(name)
        losses = problem.loss(name, x, self.bias(name)), problem.loss(name, start, self.bias(name))
        mu = self.p["alpha"] if self.name == "FedDyn" else self.p.get("mu", 0.0)
        update, _ = self.descend(name, start, steps, model.control - silo.control, mu, start)
        if self.name == "SCAFFOLD":  # option II; for one gradient it is option I
            length = 1.0 if self.case.gradients else steps * problem.RATE
            silo.control = self.wide(silo.control - model.control - update / length)
        if self.name == "FedDyn":
            silo.control = self.wide(silo.control - mu * update * (self.eta if self.case.gradients else 1.0))
        if self.name in ("Ditto", "APFL"):
            self.personalize(name, x, model, 0 if answer.cut else steps, start, update)
        if self.case.private:
            silo.head, silo.trainings = problem.next_head(name, silo.head, silo.trainings), silo.trainings + 1
        priority = (1 + silo.age) * np.abs(update + silo.residual)
        arrived = self.decoded(self.case.codec, update + silo.residual + silo.unsent, answer.arrived, priority)
        if self.case.codec == "Int4":
            silo.unsent = update + silo.unsent - arrived
        if self.case.codec == "TopK":
            silo.age = np.where(arrived == 0, 1 + silo.age, 0.0)
            silo.residual = self.wide(update + silo.residual - arrived)
        return arrived, steps, *losses

    def personalize(self, name, x, model, steps, common_start, update):
        silo = self.silos[name]
        mixed, variance = self.personal(name, x, model)
        own, alpha, common = x if silo.own is None else silo.own, silo.alpha, x
        if self.name == "APFL":
            mixed = self.stored(alpha * own + (1 - alpha) * x)
        if self.name == "Ditto":
            own = own + self.descend(name, mixed, steps, mu=self.p["lambda"], anchor=x)[1]
        for step in range(steps if self.name == "APFL" else 0):
            _, change = self.descend(name, mixed, 1)
            own, alpha = own + alpha * change, np.clip(alpha + change @ (own - common), 0, 1)
            common = common_start + self.descend(name, common_start, step + 1)[1]
            mixed = self.stored(alpha * own + (1 - alpha) * common)
        silo.own, silo.alpha = self.wide(own), self.wide(alpha)
        if self.name == "APFL":
            local = x + update * (self.eta if self.case.gradients else 1.0)
            silo.mixture = self.wide(silo.alpha * silo.own + (1 - silo.alpha) * local)
        silo.own_variance = problem.next_variance(name, variance) if steps and self.case.buffers else variance

    def personal(self, name, x, model):
        """Returns the weights and the variance that a silo uses."""
        silo = self.silos.get(name, Silo())
        if silo.own is None:
            return x, model.variance
        return self.stored(silo.mixture if self.name == "APFL" else silo.own), silo.own_variance

    # ---- at the server

    def train(self, answers, published):
        round_, newest = len(self.models), self.models[-1]
        examples = np.array([problem.EXAMPLES[it.silo] for it in answers])
        updates, steps, losses, reported = map(np.array, zip(*map(self.answer, answers), strict=True))
        for update, it in zip(updates, answers, strict=True):
            staleness = round_ - 1 - it.version
            if it.cut and self.case.rescales:
                update *= min(self.steps_of(it.silo) / it.cut, self.case.rescale_cap)
            if self.name != "FedAsync":
                update /= np.sqrt(1 + staleness)
            elif staleness:
                behind = 0.0 if self.case.gradients else self.models[it.version].weights - newest.weights
                update[:] = self.stored((update + behind) * (1 + staleness) ** -self.p["a"])
        if self.case.noise == "Member":  # McMahan 2018; the noise on the sum is spread over its terms
            updates *= np.minimum(1, problem.CLIP / np.linalg.norm(updates, axis=1))[:, None]
            noise = self.z_training * problem.CLIP / np.sqrt(0.99) * self.normal(problem.SIZE, "update", round_, 0, 0)
            updates = (len(answers) * updates + noise) / self.case.updates
        uniform = self.name in UNIFORM or self.case.uniform
        own = problem.WEIGHTS if self.case.weights else problem.SITE_WEIGHTS if self.case.site_weights else {}
        weights = np.array([own.get(it.silo, count) for it, count in zip(answers, examples, strict=True)])
        combine = self.combiner(updates, np.ones(len(answers), int) if uniform else weights)
        planned = np.array([self.steps_of(it.silo) for it in answers])
        self.master = self.stored(self.master + self.step(combine, updates, steps, planned, losses), masters=True)
        self.planned.extend(planned)
        model = Model(self.stored(self.master), newest.variance)
        if self.case.model_codec == "Int4":
            self.decoded("Int4", self.master - newest.weights, published - newest.weights)
            model.weights = published
        if self.case.buffers:
            got = [(it.silo, self.models[it.version]) for it in answers]
            variances = np.array([problem.next_variance(name, it.variance) for name, it in got])
            counts = np.array([Fraction(it.count + problem.STEPS[name]) for name, it in got])
            model.variance, model.count = self.buffer(combine, variances), round(self.buffer(combine, counts))
        if self.name == "SCAFFOLD":
            model.control = self.wide(sum(silo.control for silo in self.silos.values()) / len(self.silos))
        self.models.append(model)
        reports = np.array([it.reports and not self.case.noise for it in answers])
        if not (reports.all() or self.case.masks):  # under masks, such a silo has left, and only counts as missing
            return None
        return np.average(reported, weights=examples * reports) if reports.sum() >= self.case.min_cohort else None

    def combiner(self, updates, weights):
        """Returns the function that makes one row of many."""
        count = len(updates)
        if self.name in ("Median", "TrimmedMean"):
            cut = (count - 1) // 2 if self.name == "Median" else int(self.p["trim"] * count)
            return lambda rows: np.sort(rows, axis=0)[cut : count - cut].sum(axis=0) / (count - 2 * cut)
        if self.name in ("Krum", "MultiKrum"):
            distances = np.sort(((updates[:, None] - updates[None]) ** 2).sum(axis=2), axis=1)
            scores = distances[:, 1 : count - self.p["faulty"] - 1].sum(axis=1)
            weights = np.isin(np.arange(count), np.argsort(scores)[: self.p.get("kept", 1)]).astype(int)
        return lambda rows: weights @ rows / int(weights.sum())

    def buffer(self, combine, rows):
        """Krum does not score buffers. They stay within the range that the faulty silos cannot widen."""
        ordered, faulty = np.sort(rows, axis=0), self.p.get("faulty", 0)
        return np.minimum(np.maximum(combine(rows), ordered[faulty]), ordered[-1 - faulty])

    def length(self, steps):
        """Returns FedNova's ‖a‖₁: the sum of the weights that the gradients have in the local change."""
        momentum, shrink = self.p.get("momentum", 0.0), self.p.get("mu", 0.0) * problem.RATE
        if shrink:
            return (1 - (1 - shrink) ** steps) / shrink
        return steps / (1 - momentum) - momentum * (1 - momentum**steps) / (1 - momentum) ** 2

    def step(self, combine, updates, steps, planned, losses):
        mean, p = combine(updates), self.p
        if self.name == "FedAvgM":
            self.first = p["momentum"] * self.first + mean
            return self.eta * self.first
        if self.name == "DiLoCo":
            self.first = p["momentum"] * self.first + mean
            return self.eta * (mean + p["momentum"] * self.first)
        if self.name in ("FedAdagrad", "FedYogi", "FedAdam"):
            self.first, square = p["beta1"] * self.first + (1 - p["beta1"]) * mean, mean**2
            if self.name == "FedAdagrad":
                self.second = self.second + square
            elif self.name == "FedYogi":
                self.second = self.second - (1 - p["beta2"]) * square * np.sign(self.second - square)
            else:
                self.second = p["beta2"] * self.second + (1 - p["beta2"]) * square
            t = len(self.models)  # Kingma and Ba 2014, section 2
            bias = np.sqrt(1 - p.get("beta2", 0) ** t) / (1 - p["beta1"] ** t) if p.get("biasCorrection") else 1.0
            return self.eta * bias * self.first / (np.sqrt(self.second) + p["tau"])
        if self.name == "FedNova" and "cap" not in p:
            return self.eta * combine(updates / self.length(steps)[:, None]) / combine(1 / self.length(steps))
        if self.name == "q-FedAvg" and "clientLearningRate" not in p:
            shares = losses ** p["q"] / (losses ** p["q"]).sum()
            return self.eta * (shares @ updates) / (len(shares) * (shares**2).sum())
        if self.name == "FedNova":
            expected = self.length(np.mean(self.planned) if self.planned else planned)
            factors = np.minimum(1 / self.length(steps), p["cap"] / expected)
            return self.eta * combine(self.length(steps)) * combine(updates * factors[:, None])
        if self.name == "q-FedAvg":
            q, gradients = p["q"], -updates / problem.RATE
            curvatures = q * losses ** (q - 1) * (gradients**2).sum(axis=1) + losses**q / problem.RATE
            return -self.eta * (losses**q @ gradients) / curvatures.sum()
        if self.name == "FedDyn":
            return self.eta * mean - sum(silo.control for silo in self.silos.values()) / len(self.silos) / p["alpha"]
        return self.eta * mean

    def evaluate_initial(self):
        """Every silo gets the exact model, whatever the codec."""
        model, losses = self.models[0], {}
        for name in problem.SILOS:
            weights, variance = self.personal(name, model.weights, model)
            losses[name] = problem.held_out_loss(name, weights, self.bias(name), variance, 0)
        return self.released(list(losses), losses, 0)

    def evaluate(self, answers):
        round_, model, losses = len(self.models) - 1, self.models[-1], {}
        for it in answers:
            x = self.received(model, it)
            weights, variance = self.personal(it.silo, x, model)
            losses[it.silo] = problem.held_out_loss(it.silo, weights, self.bias(it.silo), variance, round_)
        self.by_silo.append(losses)
        self.external.append(self.released([name for name in losses if name in problem.TEST_SILOS], losses, round_))
        if (value := self.released([name for name in losses if name in problem.SILOS], losses, round_)) is None:
            return None
        judges, loss = losses.keys() & problem.SILOS, -value if self.case.noise else value
        if self.case.keep and (len(judges) > len(self._judges) or (judges == self._judges and loss < self._lowest)):
            self.best, self.best_silos, self._lowest, self._judges = round_, copy.deepcopy(self.silos), loss, judges
        return value

    def released(self, silos, by_silo, round_):
        if len(silos) < self.case.min_cohort:
            return None
        losses = np.array([by_silo[name] for name in silos])
        examples = np.array([problem.HELD_OUT[name] for name in silos])
        if not self.case.noise:
            return np.average(losses, weights=examples)
        if self.case.noise == "Member":
            return self.noisy_mean_of_members(problem.accuracy(losses), round_)
        draws = [self.normal(1, "accuracy", round_, name) for name in silos]
        right = examples @ problem.accuracy(losses) + self.z_evaluation * np.sum(draws)
        return np.clip(right / examples.sum(), 0, 1)

    def noisy_mean_of_members(self, values, round_):
        """A noisy sum about 1/2, over a noisy count. A member moves the pair (sum, count · √3/2) by 1 at most."""
        (total,) = np.sum(values - 0.5) + self.z_evaluation * self.normal(1, "evaluate", round_, "accuracy")
        width = self.z_evaluation * 2 / np.sqrt(3)
        (count,) = len(values) + width * self.normal(1, "evaluate", round_, "accuracy", "reporters")
        divisor = max(count, 3 * width) if len(values) > 3 * width else len(values)
        return np.clip(0.5 + total / divisor, 0, 1)
