"""The fixed list of reasons for which a silo fails a job rather than give a wrong result.

Only a code leaves the silo. The hub holds its text and remedy, so the job's author learns the cause, and no text of the
silo reaches the hub. Codes are stored in statuses and reports, so never rename one.
"""

from typing import Final, NamedTuple


class FailureCode(NamedTuple):
    """One reason why the user's code cannot give the result that it asks for.

    Attributes:
        name: The code itself, in PascalCase.
        text: The cause, in words that hold for every silo and job.
        remedy: The one change that fixes it.
    """

    name: str
    text: str
    remedy: str

    @property
    def message(self) -> str:
        return f"{self.text}; {self.remedy}"


CODES: Final[dict[str, FailureCode]] = {}


def _define(name: str, text: str, remedy: str) -> FailureCode:
    CODES[name] = FailureCode(name, text, remedy)
    return CODES[name]


def look_up(name: object) -> FailureCode | None:
    """Returns the code that another process has named: `UNKNOWN` if only a later release has it, None for no name."""
    return CODES.get(name, UNKNOWN) if isinstance(name, str) and name else None


UNKNOWN: Final = _define(
    "WrongResult",
    "the job's code would give a wrong result, for a reason that only a later release of Umbel can name",
    "see the silo's log, or upgrade Umbel",
)

# ---- updates

UPDATE_NOT_FINITE: Final = _define(
    "UpdateNotFinite",
    "a silo's weights became NaN or infinite",
    "handle missing values in its data, or lower the learning rate",
)
UPDATE_OUT_OF_RANGE: Final = _define(
    "UpdateOutOfRange",
    "a silo's update has a value beyond spec.limits.maxAbs",
    "lower the learning rate, or raise that limit in a new job",
)
# These depend on a silo's data, and fail only a job that needs every silo; see `umbel.rounds.failing_code`.
BY_REJECTION: Final = {"NOT_FINITE": UPDATE_NOT_FINITE, "OUT_OF_RANGE": UPDATE_OUT_OF_RANGE}  # by RejectReason
OF_UPDATES: Final = tuple(BY_REJECTION.values())
CODE_KEEPS_FAILING: Final = _define(
    "CodeKeepsFailing",
    "a listed silo's code keeps failing, so the model would lack its data",
    "correct the failure that the silo's row shows, or set spec.rounds.quorum to go on without failing silos",
)
# This one only explains a failure, which counts as any other; see `image_files`.
FILE_NOT_IN_IMAGE: Final = _define(
    "FileNotInImage",
    "the job's code opens a file that its image lacks",
    "if `umbel build` lists that file as left out, add a line !FILE to .dockerignore, and build again",
)

# ---- metrics

METRIC_NOT_POOLED: Final = _define(
    "MetricNotPooled",
    "a metric is a plain number, and its mean over silos or batches need not be its value on all data",
    "use umbel.metrics, such as f1, auc, mean_average_precision, bleu or ratio for an error rate (in Keras, inside "
    "umbel.keras.ComputeMetrics); mean: true is only for a mean over examples",
)
MEAN_DROPS_VALUES: Final = _define(
    "MeanDropsValues",
    "umbel.metrics.mean has got a value whose count is 0, and would drop it, such as the errors on a silent clip",
    "compute a rate with umbel.metrics.ratio(errors, words); to leave values out, make them NaN or pass Boolean counts",
)
ACCURACY_IS_MACRO_AVERAGE: Final = _define(
    "AccuracyIsMacroAverage",
    "a logged MulticlassAccuracy of torchmetrics is a mean over classes, which cannot be averaged over the silos",
    'give it average="micro", or log umbel.metrics.recall(labels, predictions, label="macro")',
)
METRIC_OUT_OF_RANGE: Final = _define(
    "MetricOutOfRange",
    "a metric is outside its range of 0 to 1, as a percentage is, and would be published as 0 or 1",
    "report it as a fraction, or correct or remove its min and max in spec.metrics",
)
METRIC_WITHOUT_NOISE: Final = _define(
    "MetricWithoutNoise",
    "a metric does not work with spec.privacy.differentialPrivacy, which rules out mean_average_precision, ratio, "
    "bleu, perplexity, by_subgroup, stratified_auc, minus and multilabel=True",
    "remove it from spec.metrics, and report a mean or a metric of one label, such as umbel.metrics.auc",
)
# For a job that began before 0.12, these are only notices.
METRIC_CODES_OF_0_12: Final = (MEAN_DROPS_VALUES, ACCURACY_IS_MACRO_AVERAGE)
METRIC_NOT_COUNTED: Final = _define(
    "MetricNotCounted",
    "a precision, recall or AUC is a plain number, which DP-SGD cannot count by example",
    "compute it with umbel.metrics",
)
METRIC_NOT_A_NUMBER: Final = _define(
    "MetricNotANumber",
    "an evaluation has no single number for a metric",
    "return a dict with one number for each name, such as a macro average in place of a value for each class",
)
METRIC_LOGGED_TOO_LATE: Final = _define(
    "MetricLoggedTooLate",
    "a Keras callback sets one of the job's metrics after they were pooled, so it is each silo's own value",
    "compute it with umbel.keras.ComputeMetrics",
)
METRIC_NEVER_REPORTED: Final = _define(
    "MetricNeverReported",
    "the script has ended, and its trainer has never measured one of the metrics in spec.metrics",
    "add it to the validation's metrics as val_NAME (eval_NAME with Hugging Face), pass a test set's to "
    "`script.report` after the training, or remove it from spec.metrics",
)
STOPPED_BY_OWN_METRICS: Final = _define(
    "StoppedByOwnMetrics",
    "a Hugging Face callback has stopped the training while one of the job's metrics was missing, so it has seen only "
    "the silo's own values",
    "list the callback that adds a metric first, and name a metric from after the training test_NAME",
)

# ---- a silo's files

DATA_NOT_READABLE: Final = _define(
    "DataNotReadable",
    "a silo's client cannot read some files or folders of its dataset, so the result would lack them",
    "ask the silo's administrator to make them readable, or to list them in the dataset's ignoreUnreadable; the "
    "silo's log names one",
)

# ---- tables

TIME_ZONE_MISSING: Final = _define(
    "TimeZoneMissing",
    "a date column has timestamps with a zone, whose days depend on the site's clock",
    "ask the silo's administrator to set table.timeZone for the dataset",
)
LOCAL_VALUES_BYPASSED: Final = _define(
    "LocalValuesBypassed",
    "spec.prepare has scaled a feature after the site's localValues converted it, but the code reads the raw file",
    "read it with umbel.read_table; for a script, ask the silo's administrator to convert the file instead",
)

# ---- scripts

BEST_WEIGHTS_DROPPED: Final = _define(
    "BestWeightsDropped",
    "the script has ended with an earlier global model, but the job's model is the last one, since a closing round "
    "needs FedAvg or FedProx, with serverLearningRate 1 and without TopK or Int4",
    "set spec.model.keep in the next job, so that the server keeps the best model",
)
CLOSING_ROUND_UNSUPPORTED: Final = _define(
    "ClosingRoundUnsupported",
    "the script or its trainer asks for a closing round, which needs FedAvg or FedProx, with serverLearningRate 1 and "
    "without TopK or Int4",
    "remove that call of `exchange` or that setting of the trainer, and set spec.model.keep to get the best model",
)
BEST_MODEL_FORGOTTEN: Final = _define(
    "BestModelForgotten",
    "a restarted script has ended with a model that is worse than one from before the restart, so it has lost its best",
    "start a new job whose script has its best loss and best weights in a dict, and names that dict in `keep`",
)
BEST_MODELS_DIFFER: Final = _define(
    "BestModelsDiffer",
    "too few scripts have ended with the same best model, so the job's model is that of its last round",
    "base early stopping and the best epoch on what `report` returns, or if silos may miss rounds or lose files, set "
    "spec.model.keep and do not restore the weights",
)
STATE_NOT_KEPT: Final = _define(
    "StateNotKept",
    "an optimizer, a scheduler or an Opacus accountant lasts from round to round, but a restart would reset it",
    "create it before the loop, an optimizer with all its groups of parameters and alike on all ranks, and name an "
    "accountant in `keep`, as in keep=[engine.accountant]",
)
SAVED_STATE_UNMATCHED: Final = _define(
    "SavedStateUnmatched",
    "the script's checkpoint has other optimizers, schedulers or objects in `keep` than the script has now",
    "undo that change of the script, or start a new job with the last model as spec.model.initial",
)
CLASS_NUMBERS_DIFFER: Final = _define(
    "ClassNumbersDiffer",
    "a silo lacks the folder of one of the sample's classes, so its ImageFolder gives other classes other numbers",
    "list the classes in spec.data.classes, and set dataset.target_transform = "
    "script.data().class_numbers(dataset.classes).item",
)
COLUMN_ORDER_DIFFERS: Final = _define(
    "ColumnOrderDiffers",
    "a silo's table has the sample's columns in another order, so a script that reads by position would swap them",
    "put that file's columns into the sample's order, or list them in spec.data.features, and select them by "
    "script.data().features, or for a DataFrame with script.data().select_features(table)",
)
SCALER_DIFFERS: Final = _define(
    "ScalerDiffers",
    "the script fits a scaler to each silo's own rows, so the silos would train on different scales",
    "list spec.data.features, set spec.prepare.scaling: true and call script.data().scale, or scale by constants; if "
    "each silo is meant to have its own scaler, name it in `keep`",
)
ENCODER_DIFFERS: Final = _define(
    "EncoderDiffers",
    "the script fits an encoder to each silo's own rows, and it numbers a value differently than on spec.app.sample",
    "fit it to a constant list of all values, or take them from spec.prepare; if each silo is meant to have its own "
    "encoder, as of its patients, name it in `keep`",
)
SHAPE_CHANGED: Final = _define(
    "ShapeChanged",
    "a tensor of the model has changed its shape since the loop began",
    "keep its first shape; if a layer sizes it in the first forward pass, as in quantization-aware training, run one "
    "before the loop",
)
LOCAL_SHAPE_CHANGED: Final = _define(
    "LocalShapeChanged",
    "a tensor in spec.model.localParameters has another shape than in the silo's earlier rounds",
    "restore the data from which the script has sized it, or start a new job with the last model as spec.model.initial",
)
SPARSE_TENSOR: Final = _define(
    "SparseTensor",
    "the model has a sparse tensor, which can be neither averaged nor stored",
    "register a constant one with persistent=False, and make a trained one dense",
)
WEIGHTS_OFFLOADED: Final = _define(
    "WeightsOffloaded",
    "`device_map` has offloaded some weights of the model to the CPU or the disk, where Umbel cannot read them",
    "load the model without `device_map`; if it does not fit on the GPU, quantize it or request more GPUs",
)
CONSTANT_REPLACED: Final = _define(
    "ConstantReplaced",
    "the model has a tensor that round 1 does not train, such as a feature mean, and that the script makes differently "
    "from a silo's data than from spec.app.sample, so the sample's values would replace the silo's",
    "start a new job that computes it with spec.prepare, or keeps each silo's own by naming it in "
    "spec.model.localParameters; if it is random, set a seed just before it is drawn; if it depends on the GPU, "
    "write the initial model with `umbel initial`",
)
CLOSED_AFTER_ERROR: Final = _define(
    "ClosedAfterError",
    "the script has left its loop early and has failed, so the job's final model may lack training",
    "correct the error, and resume the run if the error came after the loop; otherwise start a new job",
)
REPORT_BEFORE_EXCHANGE: Final = _define(
    "ReportBeforeExchange",
    "`report` comes before the round's `exchange`, so it measures the silo's local model",
    "validate after the exchange, under `if script.exchange():`",
)
OTHER_WEIGHTS_VALIDATED: Final = _define(
    "OtherWeightsValidated",
    "the script validates other weights than the exchange has loaded, such as an EMA, so the metrics are not the "
    "global model's",
    "validate the model that `rounds` got, after model.eval() and before any change; to validate an EMA, pass both to "
    '`rounds`, as in torch.nn.ModuleDict({"model": model, "ema": ema.module})',
)
SECOND_LOOP: Final = _define(
    "SecondLoop",
    "`rounds` is called a second time",
    "put all phases of the training into one loop; for cross-validation, make the fold an argument, and run one job "
    "per fold: umbel compare --sweep app.config.fold=0,1,2",
)
EPOCHS_SKIPPED: Final = _define(
    "EpochsSkipped",
    "`rounds` has fewer items than when its checkpoint was saved, so epochs would be skipped",
    "loop over all epochs, including those of the job in spec.continueFrom, and let Umbel handle resuming",
)
EPOCHS_REPEATED: Final = _define(
    "EpochsRepeated",
    "auto_find_batch_size has restarted the training after a round was sent, so a silo would repeat its epochs",
    "set a per_device_train_batch_size that fits",
)
MONITORED_WITHHELD: Final = _define(
    "MonitoredMetricWithheld",
    "the trainer monitors a metric that the job has withheld, so it would stop, schedule or choose by NaN",
    "monitor a metric whose held-out examples reach spec.privacy.minCohort and minExamples",
)
REFERENCE_MODEL_DIFFERS: Final = _define(
    "ReferenceModelDiffers",
    "the trainer compares with a reference model, as in DPO, but the job starts from other weights than that model",
    "remove spec.model.initial, and load the folder of `umbel export` in the script or factory, an adapter with "
    "AutoPeftModelForCausalLM.from_pretrained(FOLDER, is_trainable=True)",
)
REFERENCE_MODEL_MOVES: Final = _define(
    "ReferenceModelMoves",
    "sync_ref_model would give each silo a reference model of its own, which a restart would reset",
    "set sync_ref_model=False",
)
PERPLEXITY_MAXIMIZED: Final = _define(
    "PerplexityMaximized",
    "the trainer would take the model with the highest perplexity for the best one",
    "set greater_is_better=False",
)

# ---- the length of a script

UNKNOWN_LOOP_LENGTH = _define(
    "UnknownLoopLength",
    "the script's loop has no known length, as with a generator or a trainer without a maximum of epochs or steps",
    "set spec.rounds.total",
)

# ---- DP-SGD in a script

PRIVATE_SCRIPT_KIND: Final = _define(
    "PrivateScriptKind",
    "Umbel cannot train or evaluate this kind of script by DP-SGD",
    "`attach` a Trainer, SFTTrainer or DPOTrainer of Hugging Face, or pass a torch model and its loss to "
    "`umbel.torch.federate_loss`, and name that client in spec.app.client",
)
PRIVATE_PACKING: Final = _define(
    "PrivatePacking",
    "packing joins several examples in one row, but DP-SGD has to sample and clip each by itself",
    "set packing=False and eval_packing=False, and do not call `pack_dataset`",
)
PRIVATE_STREAM: Final = _define(
    "PrivateStream",
    "DP-SGD draws and counts single rows, which a streamed dataset does not allow",
    "load the dataset with streaming=False",
)
PRIVATE_SEVERAL_DATASETS: Final = _define(
    "PrivateSeveralDatasets",
    "differential privacy counts the rows of one held-out dataset, but eval_dataset is a dict",
    "concatenate its datasets",
)
PRIVATE_OWN_METHOD: Final = _define(
    "PrivateOwnMethod",
    "the trainer has its own training_step, loader or sampler, which DP-SGD has to replace",
    "remove that method, and put a custom loss into compute_loss",
)
PRIVATE_SAMPLER: Final = _define(
    "PrivateSampler",
    "DP-SGD draws each batch at random, and cannot order or group the examples",
    "remove train_sampling_strategy or group_by_length",
)
PRIVATE_COLLATOR_SEED: Final = _define(
    "PrivateCollatorSeed",
    "the data collator has its own seed, so its random numbers would show which examples were drawn",
    "remove the collator's seed argument",
)
PRIVATE_COMPARING_LOSS: Final = _define(
    "PrivateComparingLoss",
    "the trainer's loss compares the examples of a batch, but DP-SGD computes it for one at a time",
    'use another loss_type, such as "sigmoid"',
)
PRIVATE_FP16: Final = _define(
    "PrivateFp16",
    "fp16 scales the loss and skips steps by gradients that have no noise",
    "set fp16=False, and use bf16=True",
)
PRIVATE_AUTO_BATCH_SIZE: Final = _define(
    "PrivateAutoBatchSize",
    "auto_find_batch_size would change the sampling rate depending on the data",
    "set auto_find_batch_size=False; DP-SGD computes one example at a time anyway",
)
PRIVATE_PLATEAU: Final = _define(
    "PrivatePlateau",
    "DP-SGD does not support a scheduler that reads a metric",
    'use a fixed lr_scheduler_type, such as "cosine"',
)
PRIVATE_OPTIMIZER: Final = _define(
    "PrivateOptimizer",
    "the optimizer reads the loss, or changes the weights outside its step, as during `backward`",
    'use an ordinary optimizer, such as optim="adamw_torch"',
)
PRIVATE_USED_OPTIMIZER: Final = _define(
    "PrivateUsedOptimizer",
    "the trainer or its optimizer has trained before `attach`, so its state has gradients without noise",
    "remove that training, or create a new trainer and optimizer after it",
)
PRIVATE_OWN_CHECKPOINT: Final = _define(
    "PrivateOwnCheckpoint",
    "the script's own checkpoint may have an optimizer that was trained without noise",
    "remove resume_from_checkpoint; Umbel resumes a restarted silo by itself",
)
PRIVATE_RANKS: Final = _define(
    "PrivateRanks",
    "DP-SGD runs in one process on one device, but the silo has several ranks or GPUs",
    "give the silo one rank and one GPU",
)
PRIVATE_LAYER: Final = _define(
    "PrivateLayer",
    "a layer stores values from the examples without noise, as BatchNorm and an Embedding with max_norm do",
    "use a model without that layer, such as one with LayerNorm",
)
PRIVATE_DECLARED_COUNT: Final = _define(
    "PrivateDeclaredCount",
    "`attach` was passed a count other than that of the dataset's rows, and it would leave the silo without noise",
    "remove examples= and held_out= from `attach`",
)
PRIVATE_MONITORED_METRIC: Final = _define(
    "PrivateMonitoredMetric",
    "metric_for_best_model names a metric that differential privacy does not release",
    "set that metric's min and max in spec.metrics",
)
PRIVATE_PERPLEXITY: Final = _define(
    "PrivatePerplexity",
    "differential privacy releases means over examples, and a perplexity is none",
    "remove perplexity from spec.metrics, and set the min and max of loss",
)
PRIVATE_OWN_METRICS: Final = _define(
    "PrivateOwnMetrics",
    "Umbel cannot bound what one example does to the numbers that a script passes to `report`",
    "remove `report`, and compute the metrics in the trainer's compute_metrics",
)
PRIVATE_FINAL_WEIGHTS: Final = _define(
    "PrivateFinalWeights",
    "the script's final weights are no global model of the job, so they may have data without noise",
    "do not change the weights after the training, except with load_best_model_at_end",
)
PRIVATE_NO_OPACUS: Final = _define(
    "PrivateNoOpacus",
    "DP-SGD needs the package opacus, which is not installed",
    "add opacus to the job's requirements.txt, or run `pip install opacus`",
)

# ---- code that calls Opacus

OPACUS_BATCH_NOT_POISSON: Final = _define(
    "OpacusBatchNotPoisson",
    "an optimizer of Opacus has taken a step without a new Poisson batch, so the epsilon that Opacus reports is wrong",
    "train on the loader that `make_private` returns, with poisson_sampling=True, and take one step per batch",
)
OPACUS_NOISE_NOT_SECRET: Final = _define(
    "OpacusNoiseNotSecret",
    "an optimizer of Opacus draws its noise in a way that Umbel cannot make secret, so others might subtract it",
    "use an optimizer of Opacus 1.5 or 1.6, and do not replace its `add_noise`",
)

# ---- frameworks

TRAINING_STATE_LOST: Final = _define(
    "TrainingStateLost",
    "the training depends on state that `federate` cannot carry over rounds and restarts",
    "make the change that `umbel simulate` or the silo's log names, or run the training as a script",
)
PARAMETER_OUTSIDE_MODEL: Final = _define(
    "ParameterOutsideModel",
    "an optimizer trains a parameter outside the model, which would differ between the silos",
    "make it part of the model, and list it in spec.model.localParameters if it should stay in the silo",
)
STATISTICS_NOT_POOLED: Final = _define(
    "StatisticsNotPooled",
    "a scaler or Normalization layer would get the mean of the silos' statistics, not those of the pooled data",
    "give it fixed values, or list it in spec.model.localParameters",
)
PLAIN_SGD_REQUIRED: Final = _define(
    "PlainSgdRequired",
    "the strategy is correct only for SGD without momentum, at the constant learning rate in spec.strategy.parameters",
    "train with that optimizer, or set spec.strategy.name to FedAvg",
)
STRATEGY_TERM_IGNORED: Final = _define(
    "StrategyTermIgnored",
    "the client trains without the term that the strategy adds to the gradients",
    "create umbel.Proximal in `fit` or `fit_many`, and add its `gradient` to yours",
)
STRATEGY_STATE_LOST: Final = _define(
    "StrategyStateLost",
    "a silo has lost the state that the strategy's sums at the server still include, which would bias the model",
    "start a new job with the last model as spec.model.initial, and without continueFrom",
)
NO_WARM_START: Final = _define(
    "NoWarmStart",
    "the estimator's `fit` ignores the global model, so the result would be the mean of the silos' separate fits",
    "use SGDRegressor(), SGDClassifier() or LogisticRegression(max_iter=5)",
)
SINGLE_CLASS: Final = _define(
    "SingleClass",
    "the estimator's `fit` got labels of a single class, so the model would lack this silo's data",
    "use SGDClassifier, and call `partial_fit` with `classes`",
)
CLASS_WEIGHTS_CANCEL: Final = _define(
    "ClassWeightsCancel",
    "the class weights in `loss` have no effect, because the mean over one example divides by that example's weight",
    'write `cross_entropy(…, weight=…, reduction="sum")`',
)
LOSS_COMPARES_EXAMPLES: Final = _define(
    "LossComparesExamples",
    "`loss` has a gradient for a batch but none for a single example, so the model learns nothing from the data",
    "with `federate_loss` or DP-SGD, use no loss that compares examples (Cox, contrastive, ranking)",
)
EXAMPLES_NOT_FINITE: Final = _define(
    "ExamplesNotFinite",
    "the gradients or metrics of some examples are not finite, so the result would lack those examples",
    "remove NaN from the data, and any logarithm of zero or division by zero from the loss",
)
