"""The names of the Kubernetes resources by which a job requests GPUs."""

import re

WHOLE_GPU = re.compile(r"(?!umbel\.dev/)[^/]+/gpu|gpu\.intel\.com/(i915|xe)")  # what Slurm can give
ANY_GPU = re.compile(rf"{WHOLE_GPU.pattern}|(?!umbel\.dev/)[^/]+/gpu\.shared|nvidia\.com/mig-.+")
# Schedulers that share NVIDIA's GPUs have names of their own, such as aliyun.com/gpu-mem or tencent.com/vcuda-core.
MAYBE_NVIDIA = re.compile(r"nvidia\.com/.+|(?!umbel\.dev/|amd\.com/|gpu\.intel\.com/).*(gpu|cuda).*")


def is_device(resource: str) -> bool:
    """Whether this is an extended resource of Kubernetes, and not one of Umbel's own."""
    return "/" in resource and not resource.startswith("umbel.dev/")
