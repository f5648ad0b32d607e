"""Flower's deployment runtime with its defaults, without TLS: a SuperLink, a SuperNode for each client, and FedAvg."""

import os
import shutil
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

from flwr.app import Array, ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg
from work import CLIENTS, ROUNDS, Model, initial_model, train

PROJECT = """
[project]
name = "echo"
version = "1"
license = "Apache-2.0"
[tool.flwr.app]
publisher = "umbel"
components = {serverapp = "on_flower:server", clientapp = "on_flower:client"}
"""
PORT = 9093
LINK = f"127.0.0.1:{PORT}"


def record(model: Model) -> Any:
    return ArrayRecord({name: Array(array) for name, array in model.items()})


def run_server(grid: Any, context: Any) -> None:
    strategy = FedAvg(fraction_evaluate=0, min_train_nodes=len(CLIENTS), min_available_nodes=len(CLIENTS))
    strategy.start(grid, record(initial_model()), ROUNDS)


def run_client(message: Any, context: Any) -> Any:
    model = {name: array.numpy() for name, array in message.content["arrays"].items()}
    arrays = record(train(model, context.node_config["number"]))
    return Message(RecordDict({"arrays": arrays, "metrics": MetricRecord({"num-examples": 100})}), reply_to=message)


def listens() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", PORT)) == 0


server = ServerApp()
client = ClientApp()
server.main()(run_server)
client.train()(run_client)

if __name__ == "__main__":
    os.environ.update(FLWR_HOME=os.getcwd(), FLWR_TELEMETRY_ENABLED="0", FLWR_DISABLE_UPDATE_CHECK="1")
    Path("config.toml").write_text(f'[superlink.local]\naddress = "{LINK}"\ninsecure = true\n')
    Path("app").mkdir()
    Path("app/pyproject.toml").write_text(PROJECT)
    shutil.copy(__file__, "app")
    command = ["flower-superlink", "--insecure", f"--port={PORT}", "--disable-runtime-dependency-installation"]
    link = subprocess.Popen(command, env={**os.environ, "PARTY": "server"})
    for number in CLIENTS:
        options = [f"--superlink={LINK}", f"--port={9100 + number}", f"--node-config=number={number}"]
        subprocess.Popen(["flower-supernode", "--insecure", *options])
    while not listens() and link.poll() is None:
        time.sleep(0.1)
    subprocess.run(["flwr", "run", "app", "local"], check=True)
    link.wait()
