"""Tries a job's image as the server's pod would run it."""

import json
from dataclasses import replace
from typing import NamedTuple

from umbel.client.roles import TO_EVALUATE
from umbel.common.contracts.error_lines import find_container_error
from umbel.common.contracts.initial_fault import InitialFault
from umbel.errors import CliError
from umbel.images.builder import Builder, CodeFailed, last_line
from umbel.images.packages import needed_extras
from umbel.images.probe import CHECKPOINTED, LAYOUT, NO_COMPILER, PROGRAM, WROTE_FILES, ImageFacts
from umbel.job import FederatedJob, resolve
from umbel.manifest.preparation import USUAL_APP, terms_of
from umbel.server.initial_model import NO_GPU, training_of
from umbel.sizing import advice
from umbel.sizing.job import PROCESS_BYTES, job_needs
from umbel.sizing.need import Need
from umbel.tensors.file_format import NAMES
from umbel.tensors.layout import Layout
from umbel.tensors.placeholder import is_placeholder

ADD_COMPILER = (
    "the image lacks a C++ compiler or Python's headers. If the code uses torch.compile or Triton, add this line to "
    "the Containerfile, after `USER root`:\n  RUN python -m umbel.images.compiler"
)


class ImageMeasurement(NamedTuple):
    """The peak memory of `initial` in bytes, and the layout of the model that it returns, if there is one."""

    peak: int
    layout: Layout | None
    fault: str = ""  # of a script that the server does not have to run
    lacks_compiler: bool = False  # it has torch, but nothing for torch.compile
    checkpointed_frozen: int = 0  # see `job_needs`
    wrote_files: bool = False  # or deleted some, in its working directory, which a full build takes into the image

    @property
    def has_no_model(self) -> bool:
        """Whether the code only evaluates, and loads its own models."""
        return self.layout is not None and is_placeholder(tensor.name for tensor in self.layout.tensors)


def app_of(job: FederatedJob) -> str:
    """Returns the argument of `umbel.images.probe`."""
    spec = job.spec
    if spec.app.program is not None:
        return json.dumps([PROGRAM, spec.app.client, spec.app.program])
    if spec.prepare is not None:  # `initial` may need a result that only the silos can give
        app = USUAL_APP | (terms_of(spec) or {})
        return json.dumps([PROGRAM, app["client"], app["program"]])
    return _training_app(job, optional=spec.model.initial.from_ != "App")


def _training_app(job: FederatedJob, *, optional: bool) -> str:
    spec = job.spec
    return json.dumps(
        [
            f"--client={spec.app.reference}",
            f"--seed={spec.seed}",
            f"--config={json.dumps(dict(spec.settings().common))}",
            f"--local-parameters={json.dumps(list(spec.model.local_parameters))}",
            *(["--optional"] if optional else []),
            *([f"--training={json.dumps(training_of(job))}"] if spec.only_evaluates else []),
        ]
    )


def check_imports(builder: Builder, image: str, job: FederatedJob) -> None:
    """Checks that the training code of a job with ``spec.prepare`` can import its modules.

    The code runs without the preparation's result, so any other failure may be expected.

    Raises:
        CodeFailed: If an import fails.
    """
    if job.spec.prepare is not None and job.spec.app.program is None:
        done = builder.run(image, ["python", "-m", "umbel.images.probe", _training_app(job, optional=True)])
        if done.returncode or job.spec.model.initial.from_ == "App":  # else it may only lack a GPU's libraries
            _reject_failed_import(image, done.stderr)


def _reject_failed_import(image: str, stderr: str) -> None:
    if (InitialFault.read(stderr) or InitialFault()).is_import:
        remedy = "add the package to requirements.txt"
        raise CodeFailed(f"{image} would fail in a pod: {find_container_error(stderr)}; {remedy}")


def check_contents(builder: Builder, image: str, job: FederatedJob) -> None:
    """Checks that the image has the packages that the manifest needs, and the file that it names.

    Raises:
        CliError: If a package or the file is missing.
    """
    for extra in needed_extras(job):
        if builder.run(image, ["python", "-c", f"import {extra.module}"]).returncode:
            remedy = f"add the line umbel[{extra.name}] to requirements.txt"
            raise CliError(f"{extra.field}: needs {extra.module}, which {image} lacks; {remedy}")
    path = (job.spec.model.initial.uri or "").removeprefix("file://")
    if path and "://" not in path and builder.run(image, ["ls", "--", path]).returncode:
        remedy = "put it into the job's folder, outside any dataset"
        raise CliError(f"spec.model.initial.uri: {image} has no {path}; {remedy}")


def what_has_run(job: FederatedJob, measured: ImageMeasurement) -> str:
    """Says what `try_initial` has run of the job's code."""
    spec = job.spec
    code = spec.app.script or "`initial`"
    as_in_a_pod = "offline, read-only and not as root"
    if spec.app.program:
        return f"checked: the program and its questions can be imported {as_in_a_pod}"
    if spec.prepare:
        return f"checked only the imports of {code}, up to where it needs spec.prepare; try the rest with `umbel run`"
    if measured.layout is None:
        return f"{measured.fault or 'there is no `initial`'}; the server can do without, but a silo has to run the code"
    if measured.has_no_model:
        return f"checked: {f'{code} runs up to `report`,' if spec.app.script else 'the client loads'} {as_in_a_pod}"
    return f"checked: {code} runs {'up to its loop, ' if spec.app.script else ''}{as_in_a_pod}"


def remedy_for_code(job: FederatedJob) -> str:
    """Returns what to do if the job's code fails while the image is built."""
    remedy = "see its error above, and correct the code, or add what it imports to requirements.txt"
    return f"{remedy}; {NO_GPU}" if job.spec.app.script else remedy


def try_initial(builder: Builder, image: str, job: FederatedJob) -> ImageMeasurement:
    """Runs the job's `initial` in the image, and returns the measurements.

    Raises:
        CliError: If `initial` fails.
    """
    done = builder.run(image, ["python", "-m", "umbel.images.probe", app_of(job)])
    if done.returncode == 0:
        measured = measurement(done.stdout)._replace(fault=find_container_error(done.stderr))
        if measured.has_no_model and not job.spec.only_evaluates:
            remedy = (
                "call `report` inside a loop over `rounds`" if job.spec.app.script else "implement `fit` in the client"
            )
            raise CodeFailed(f"spec.app: the code does not train; {remedy}, {TO_EVALUATE}")
        return measured
    code_fault = find_container_error(done.stderr)
    _reject_failed_import(image, done.stderr)
    if code_fault:
        remedy = "a pod is offline, read-only and not root, so put what the code needs into the image, outside /tmp"
        raise CodeFailed(f"{image} would fail in a pod: {code_fault}; {remedy}")
    remedy = f"check that `{builder.program} run` works here, and that the base is Umbel's client image"
    raise CliError(f"{image} cannot be tested: {last_line(done.stderr)}; {remedy}, or use --no-check")


def measurement(printed: str) -> ImageMeasurement:
    """Reads the output of `umbel.images.probe`."""
    result = ImageFacts(*json.loads(last_line(printed)))
    lines = [line.removeprefix(LAYOUT) for line in printed.splitlines() if line.startswith(LAYOUT)]
    tensors = json.loads(lines[-1]) if lines else []
    specs = [(name, NAMES[code], tuple(shape), buffer) for name, code, shape, buffer in tensors]
    layout = Layout.build(specs) if result.size else None
    sizes = [int(line.removeprefix(CHECKPOINTED)) for line in printed.splitlines() if line.startswith(CHECKPOINTED)]
    return ImageMeasurement(
        result.peak,
        layout,
        lacks_compiler=NO_COMPILER in printed.splitlines(),
        checkpointed_frozen=sum(sizes),
        wrote_files=WROTE_FILES in printed.splitlines(),
    )


def size_warnings(job: FederatedJob, measured: ImageMeasurement) -> list[str]:
    """Returns a line for each resource of the job that is too small.

    `initial` runs in the server's pod, and ends before the server allocates its arrays. So the larger need counts.
    """
    initial = Need(measured.peak, PROCESS_BYTES + measured.peak)
    if measured.layout is None:
        return list(filter(None, [initial.shortfall(advice.MEMORY_SETTING, advice.server_limit(job))]))
    job = resolve(job)
    needs = job_needs(job, measured.layout, checkpointed_frozen=measured.checkpointed_frozen)
    memory = max(initial, needs.server_memory, key=lambda need: need.required)
    return advice.resource_warnings(job, replace(needs, server_memory=memory))
