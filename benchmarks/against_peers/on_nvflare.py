"""NVFlare's provisioned kits over mutual TLS, with its FedAvg, which writes the model in every round.

The settings are its fastest that were found: an Executor in place of the Client API, which polls twice a second; the
scheme `tcp`; and intervals of 50 ms.
"""

import os
import subprocess
import time
from pathlib import Path
from typing import Any

import nvflare
import yaml
from nvflare.apis.executor import Executor
from nvflare.app_common.abstract.fl_model import FLModel, ParamsType
from nvflare.app_common.utils.fl_model_utils import FLModelUtils
from nvflare.app_common.workflows.fedavg import FedAvg
from nvflare.fuel.flare_api.flare_api import new_secure_session
from nvflare.job_config.api import FedJob
from nvflare.tool.poc.poc_commands import prepare_poc_provision
from safetensors.numpy import save_file
from work import CLIENTS, ROUNDS, initial_model, train

ADMIN = "admin@example.org"
SITES = [f"site-{number}" for number in CLIENTS]
INTERVAL = 0.05


class Controller(FedAvg):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__(num_clients=len(SITES), num_rounds=ROUNDS, task_check_period=INTERVAL, persistor_id="")

    def load_model(self) -> Any:
        return FLModel(ParamsType.FULL, initial_model())

    def save_model_file(self, model: Any, filepath: str) -> None:
        save_file(model.params, filepath)


class Trainer(Executor):  # type: ignore[misc]
    def execute(self, task_name: str, shareable: Any, fl_ctx: Any, abort_signal: Any) -> Any:
        number = SITES.index(fl_ctx.get_identity_name()) + 1
        model = train(FLModelUtils.from_shareable(shareable).params, number)
        return FLModelUtils.to_shareable(FLModel(ParamsType.FULL, model, meta={"NUM_STEPS_CURRENT_ROUND": 100}))


def provision() -> Path:
    """Returns the folder with a kit for each party."""
    project = yaml.safe_load(Path(nvflare.__file__).with_name("lighter").joinpath("dummy_project.yml").read_text())
    parties: list[dict[str, Any]] = [{"name": site, "type": "client"} for site in SITES]
    parties += [{"name": "server", "type": "server", "fed_learn_port": 8002}]
    parties += [{"name": ADMIN, "type": "admin", "role": "project_admin"}]
    project["participants"] = [{**party, "org": "umbel"} for party in parties]
    project["builders"][1]["args"]["scheme"] = "tcp"
    Path("project.yml").write_text(yaml.safe_dump(project))
    prepare_poc_provision([], len(SITES), os.path.abspath("poc"), None, project_conf_path="project.yml")
    return Path("poc", project["name"], "prod_00").absolute()


def main() -> None:
    job, kits = FedJob(name="echo", min_clients=len(SITES)), provision()
    job.to_server(Controller())
    job.to_server({"server": {"task_request_interval": INTERVAL}})
    job.to_clients(Trainer(), tasks=["train"])
    job.to_clients({"default_task_fetch_interval": INTERVAL})
    job.export_job("jobs")
    for party in ("server", *SITES):
        environment = {**os.environ, "PARTY": party, "MALLOC_ARENA_MAX": "4" if party == "server" else "2"}
        subprocess.Popen(["bash", kits / party / "startup/sub_start.sh", "--once"], env=environment)
    session = new_secure_session(ADMIN, str(kits / ADMIN), timeout=120)
    while len(session.get_connected_client_list()) < len(SITES):
        time.sleep(0.5)
    session.submit_job(os.path.abspath("jobs/echo"))
    os.wait()


if __name__ == "__main__":
    import on_nvflare  # a job names its classes by their module, which cannot be __main__

    on_nvflare.main()
