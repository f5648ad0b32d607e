"""What a script must not do under DP-SGD, each with what to write instead."""

from umbel.sdk.api import Unsupported

DECLARE = "pass the per-example loss to `umbel.torch.federate_loss`"

NO_OPACUS = "Opacus is not installed; run `pip install opacus`, or add it to the job's image"
LOADER = (
    "its batches are drawn at random from a data set with a length, which {found} does not allow; have `examples` "
    "return `DataLoader(dataset, batch_size=…)`, with `TensorDataset(x, y)` for tensors"
)
SAMPLER = (
    "each example must have the same chance to be in a batch, which a {found} does not guarantee; remove the sampler"
)
REPEATED_ROWS = (
    "a Subset or ConcatDataset has the same row {found} times, and ε holds only for a row that occurs once; use each "
    "row once, and instead of oversampling, weight the classes in the loss"
)
BATCH_NORM = (
    "{found} mixes the examples of a batch; use GroupNorm or LayerNorm, or keep pretrained statistics by calling "
    "`.eval()` on that part in the factory, and no `.train()` later"
)
LAYER = f"Opacus does not support per-example gradients for {{found}}; {DECLARE}"
SPARSE = "noise goes into all rows of {found}; remove `sparse=True`, and use a dense optimizer"
ROWS = (
    "{found} must take and return one tensor with one row per example in the batch; train on the batches alone, "
    "keep the batch in the first dimension, and give positions, such as `position_ids`, that dimension with "
    f"`.expand(len(x), -1)`; or {DECLARE}"
)
NO_GRADIENTS = f"Opacus cannot compute the per-example gradients of {{found}}; {DECLARE}"
OUTSIDE_LAYER = (
    "the gradient of {found} is not the sum over the examples; use a parameter only by calling its layer, and the "
    f"optimizer's `weight_decay` or the strategy FedProx instead of a penalty in the loss; or {DECLARE}"
)
OTHER_DATA = (
    "`train` must call `backward` once for each batch, before it takes the next; write `for x, y in batches`, without "
    "another loader, a list of the batches or a PrivacyEngine"
)
NOT_BACKWARD = "the noised gradient goes into `.grad`; call `loss.backward()` instead of `torch.autograd.grad`"
HOOK = "a hook on {found} would not see the noised gradient; change `.grad` after `backward` instead"
HOOK_ON_EXAMPLE = "a parameter's hook would get one example's gradient without noise; do its work in the optimizer"
MORE_STEPS = (
    "the noise is set for {found} steps, and `train` takes more; iterate over the batches only once, and set "
    "spec.app.config.epochs or `federate(…, steps=…)`"
)
FEWER_STEPS = (
    "`train` trained the module on {found} batches, and a number that depends on the data would reveal it; remove "
    "`break` and `continue`, and limit the steps with `federate(…, steps=…)`"
)
CHANGED = (
    "{found} changed outside an optimizer's step; change the module only by `optimizer.step()` of torch.optim, and "
    "avoid layers that change themselves, such as an Embedding with `max_norm`"
)
FOREIGN = "`train` trains parameters outside the module, which get no noise; make them part of the module"
THAWED = (
    "the script trains {found}, which was frozen and gets no noise; set `requires_grad` where the module is created"
)
LINE_SEARCH = "LBFGS reads the loss, which has no noise; use SGD or Adam"
PLATEAU = "ReduceLROnPlateau reads a metric that has no noise; use a fixed schedule, such as StepLR"
SCALER = "a GradScaler changes the gradients before they are clipped; remove it, and use bfloat16 with autocast"
TRAINER = "a Trainer owns the batches and the steps; use `umbel.torch.federate` with a loop `for x, y in batches`"
RANKS = "it runs in one process, but this silo has {found} ranks; start only one rank"
NO_NUMBER = "`loss` returned {found}; return the example's loss as a tensor with one element"
NO_OPTIMIZER = "`optimizer` returned a {found}; return one optimizer of torch.optim"
NOTHING_TRAINED = (
    "the optimizer has no trainable parameter of the module; create it from the module that is passed to `optimizer`"
)
COMPLEX = "its noise is for real parameters; store a complex parameter as a pair of real parameters"
PERSONS = "`persons` returned {found}; return an integer or a string for each row of the dataset passed to it"
NO_ATTRIBUTE = "`persons` failed on {found}; return the person of each row of the dataset passed to it"
NO_PROBABILITY = (
    "`auc` is counted in bins of a probability, but a score is outside 0 to 1; pass the result of `sigmoid` or "
    "`softmax` to `umbel.metrics.auc`"
)
OWN_LOOP = f"this site's policy.privacy.declaredLoss does not allow a custom training loop; {DECLARE}"
NO_PERSONS = "unit: Person needs each row's person; write the client with `umbel.torch.federate_loss(…, persons=…)`"
ONLY_EXAMPLES = (
    "the client groups rows by `persons`, so one row could move a step twice as far as unit: Example allows; set "
    "spec.privacy.differentialPrivacy.unit: Person, or remove `persons`"
)
HELD_OUT = (
    "it calls `evaluate` on one example at a time, and cannot split {found} into examples; have `examples` return "
    "the held-out data as `DataLoader(dataset, batch_size=…)`, or as NumPy arrays"
)
NO_SHARE = (
    "it calls `evaluate` on one example at a time, but the {found}; add up the values and count the examples in the "
    "batches passed to `evaluate`"
)
NO_COUNTS = (
    "it calls `evaluate` on one example at a time, but {found} does not come from that example alone; compute it "
    "from the batches passed to `evaluate`, and keep no labels or scores from call to call"
)
ACROSS = (
    "an example's gradient depends on the rest of its batch; compute one loss per example, and end with `.mean()` or "
    f"`.sum()`, or {DECLARE}. A loss that compares examples (Cox, contrastive, ranking) cannot be used in either way"
)
UNEVEN_MEAN = (
    "with class weights or ignored targets, the mean of `cross_entropy` makes an example's gradient depend on the rest "
    'of its batch; compute the loss from the logits as `cross_entropy(…, reduction="sum") / len(x)`'
)
MIXUP = "`train` permutes the batch, as mixup does, so an example would be in several gradients; remove that"
FAILED = "its batches differ in size, and `train` failed on {found}; write `len(x)` for the size of a batch"
NO_LOSS = "no example has a gradient, so it is unclear whether the loss is a mean or a sum; check the loss"


def refusal(text: str, found: object = "") -> Unsupported:
    return Unsupported(f"Umbel cannot ensure DP-SGD: {text.format(found=found)}")
