"""The manual's nightly job, on a real API server. No pod runs, so the test runs the CronJob's command itself, under the
CronJob's account."""

import json
from pathlib import Path

import pytest
import yaml
from docs.text import blocks
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from umbel.job import parse, resolve

from .operator_process import install, until

pytestmark = pytest.mark.api

HERE = ("-n", "nightly")


def test_the_cronjob_creates_a_new_job_each_time_and_may_do_nothing_else(api: Api, tmp_path: Path) -> None:
    (text,) = [block.text for block in blocks("yaml") if "kind: CronJob" in block.text]
    config, *_, cron = yaml.safe_load_all(text)
    (tmp_path / "job.yaml").write_text(config["data"]["job.yaml"])
    (container,) = cron["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    command = [word.replace("=/job", f"={tmp_path}") for word in container["command"][1:]]
    install(api, [])
    api.kubectl("create", "namespace", "nightly")
    try:
        api.kubectl("label", "namespace", "nightly", "pod-security.kubernetes.io/warn=restricted")
        api.kubectl("apply", *HERE, "--warnings-as-errors", "-f", "-", input=text)
        account = ("--kubeconfig", str(api.kubeconfig_for("nightly", "nightly")))

        def created() -> bool:
            try:
                return bool(api.kubectl(*command, *account))
            except ClusterError as error:
                assert "forbidden" in str(error)  # noqa: PT017 - until the API server has seen the binding
                return False

        until(created, "the first job")
        assert created()
        with pytest.raises(ClusterError, match="forbidden"):
            api.kubectl("get", "fj", *account)
        jobs = json.loads(api.kubectl("get", "fj", *HERE, "-o", "json"))["items"]
        assert len({job["metadata"]["name"] for job in jobs}) == 2
        named = {"apiVersion": jobs[0]["apiVersion"], "kind": "FederatedJob", "metadata": {"name": "nightly"}}
        assert resolve(parse({**named, "spec": jobs[0]["spec"]})).spec.rounds.total == 20
    finally:
        api.kubectl("delete", "fj", "--all", *HERE, "--wait=false")
        api.kubectl("delete", "namespace", "nightly", "--wait=false")
