"""The features of the protocol, each with its meaning.

A feature is a word in a client's Hello or in the server's Welcome. It lets the protocol grow without a new version: a
party relies on a feature only if the other side has listed it. This module is not in `umbel.wire`, because the layers
below that one need some of the words too.
"""

from typing import Final

# ---- In Hello: what a client can do

# It supports models in float16 and bfloat16.
HALF_PRECISION: Final = "half-precision"
# It can decode a compressed model.
ENCODED_MODELS: Final = "encoded-models"
# It knows the codec of this name.
INT8_TENSORS: Final = "int8-tensors"
# It knows the codec of this name, for updates and for models.
INT4: Final = "int4"
# It runs an algorithm's client-side logic.
ALGORITHMS: Final = "algorithms"
# Its script's trainer can validate the model before round 1.
INITIAL_VALIDATION: Final = "initial-validation"
# It limits how often it takes part; see `umbel.privacy.participation_count`.
COUNTS_PARTICIPATIONS: Final = "counts-participations"
# It runs without the job's image, and asks for the digests of the server's code.
COMPARES_CODE: Final = "compares_code"
# Its silo has approved differential privacy for examples or persons.
EXAMPLE_PRIVACY: Final = "example-privacy"
# It takes part in the masked count of metrics; see `umbel.secure_aggregation.census`.
CENSUS: Final = "metric-census"
# Under DP-SGD it answers a repeated task with the same noisy result; see `umbel.rounds.budget`.
FREE_REPEATS: Final = "free-repeats"
# It can keep its working directory with its state; see `umbel.common.contracts.kept_files`.
KEEPS_FILES: Final = "keeps-files"
# It only asks which job this is, so Welcome needs nothing but the job's uid.
JOB_UID_ONLY: Final = "job-uid-only"

# ---- In Welcome: what the server does

# It takes buffers as values, and not as differences.
BUFFER_VALUES: Final = "buffer-values"
# It takes updates that are compressed by Zstandard.
ZSTD: Final = "zstd"
# It changes the model only by 4-bit differences.
MODEL_DIFFERENCES: Final = "model-differences"
# It compares the silos' columns; see `umbel.core.columns`. Also a key of a model's metadata.
COLUMNS: Final = "agreed-columns"
# It keeps updates on its disk, encrypted.
ENCRYPTED_SPOOL: Final = "encrypted-spool"
# It uses the weight that a silo's administrator has set, in place of the number of examples. A server that
# ignored such a weight would silently give another model. So a client that has one joins only if Welcome lists this
# feature or the next.
SITE_WEIGHTS: Final = "site-weights"
# The job sets all weights, and takes precedence over a silo's own.
FIXED_WEIGHTS: Final = "fixed-weights"
# It may hold a device's update for the next noisy sum; see `umbel.privacy.upload_note`.
HOLDS_UPDATES: Final = "holds-updates"
# In an evaluation job, it takes the variance of a concordance index, and the difference of two.
CONCORDANCE_VARIANCE: Final = "concordance-variance"
# Since 0.11.0. The job has no spec.seed, so a silo should train and evaluate with a secret in place of Welcome's seed.
SECRET_SEEDS: Final = "secret-seeds"
# Since 0.12.0. The job began under 0.12 or later, so the checks of scripts and metrics in that release may fail it.
RULES_OF_0_12: Final = "rules-of-0.12"
# Since 0.12.0. The client's silo is the job's only test silo; see `umbel.sdk.plain_numbers`.
LONE_TEST_SILO: Final = "lone-test-silo"

# ---- In both

# The session carries a program's questions and answers.
QUESTIONS: Final = "questions"
# The silo consents to results by silo, and the server publishes them.
BY_SILO: Final = "results-by-silo"
# Results are masked. A client lists this only if its silo has approved it.
SECURE_AGGREGATION: Final = "secure-aggregation"
# Masked numbers have carries; see `umbel.secure_aggregation.carries`.
CARRIES: Final = "masks-with-carries"
# It is followed by the rule for scaling a masked update; see `umbel.secure_aggregation.scaling_rule`.
SCALING_PREFIX: Final = "scaling:"
# In Hello, the client supports subgroups and masks in an evaluation job. In Welcome, this is an evaluation
# job, whose server takes the squares of a mean's values.
EVALUATION_JOB: Final = "evaluation-job"
# A client that was told to end says so, and gets no further task.
LEAVING: Final = "leaving"
# In Hello, the client would exit while it is idle. In Welcome, it is started again when there is work.
PAUSING: Final = "pausing"
# Since 0.11.0. The same for a pause only while the job has long been without its quorum.
PAUSING_IF_STALLED: Final = "pausing-if-stalled"
