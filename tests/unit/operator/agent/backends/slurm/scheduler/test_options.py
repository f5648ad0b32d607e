"""Which options are passed to sbatch, and which never are."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions
from umbel_operator.agent.settings.sbatch_options import CLASHES, SITE_OPTIONS, site_fault

OPTIONS = JobOptions("umbel-a-1", Path("/shared/umbel"), Path("/shared/100%.log"), time_seconds=3601)


def test_the_options_of_every_job() -> None:
    assert OPTIONS.arguments() == [
        "--job-name=umbel-a-1",
        "--comment=",
        "--chdir=/shared/umbel",
        "--output=/shared/100%%.log",
        "--open-mode=append",
        "--no-requeue",
        "--export=ALL",
        "--time=61",
        "--signal=TERM@180",
        "--ntasks=1",
        "--cpus-per-task=1",
    ]


@pytest.mark.parametrize(("gpus", "asked"), [(2, ["--gpus-per-task=a100:2"]), (0, [])])
def test_a_sites_type_of_gpu_goes_with_the_jobs_number(gpus: int, asked: list[str]) -> None:
    options = JobOptions("n", Path("/w"), Path("/w/o"), 60, gpus_per_task=gpus, gpu_type="a100")
    assert [word for word in options.arguments() if "gpu" in word] == asked


def test_options_that_a_job_and_a_site_may_add() -> None:
    options = JobOptions(
        *("n", Path("/w"), Path("/w/o"), 60),
        tasks=4,
        nodes=2,
        cpus_per_task=8,
        memory_mib=4096,
        gpus_per_task=1,
        site={"partition": "fl", "exclusive": "", "constraint": "[rack1*2&a100]"},
    )
    assert options.arguments()[-8:] == [
        "--ntasks=4",
        "--nodes=2",
        "--cpus-per-task=8",
        "--mem=4096M",
        "--gpus-per-task=1",
        "--constraint=[rack1*2&a100]",
        "--exclusive",
        "--partition=fl",
    ]


@pytest.mark.parametrize("name", ["wrap", "uid", "requeue", "job-name", "export", "prolog", "array", "", "Partition"])
def test_options_that_no_site_may_set(name: str) -> None:
    assert "is not a supported option" in str(site_fault(name, "x"))
    with pytest.raises(ValueError, match="not a supported option"):
        JobOptions("n", Path("/"), Path("/o"), 60, site={name: "x"}).arguments()


@pytest.mark.parametrize("name", sorted(CLASHES))
def test_options_that_clash_with_the_agents_own(name: str) -> None:
    assert name not in SITE_OPTIONS
    assert "cannot be combined with --" in str(site_fault(name, "1"))


@pytest.mark.parametrize("value", ["a b", "a\nb", "$(reboot)", "a'b", "x" * 257, "a\x00"])
def test_invalid_values(value: str) -> None:
    assert "characters" in str(site_fault("partition", value))


def test_missing_values() -> None:
    assert site_fault("exclusive", "") is None
    assert "no value" in str(site_fault("partition", ""))


@pytest.mark.parametrize("name", ["", "-x", "a b", "a\n", "x" * 129])
def test_invalid_names_of_jobs(name: str) -> None:
    with pytest.raises(ValueError, match="not a valid job name"):
        JobOptions(name, Path("/"), Path("/o"), 60).arguments()


@given(site=st.dictionaries(st.sampled_from(sorted(SITE_OPTIONS)) | st.text(max_size=9), st.text(max_size=20)))
def test_a_site_can_only_add_what_is_allowed(site: dict[str, str]) -> None:
    try:
        arguments = JobOptions("n", Path("/"), Path("/o"), 60, site=site).arguments()
    except ValueError:
        return
    added = [argument.partition("=")[0].removeprefix("--") for argument in arguments[-len(site) or len(arguments) :]]
    assert set(added) == set(site) or not site
    assert set(site) <= SITE_OPTIONS
