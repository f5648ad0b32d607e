"""A silo whose administrator reviews images."""

import asyncio
import json
from pathlib import Path

from click.testing import CliRunner
from unit.operator.agent.asking import AskingSilo
from unit.operator.agent.at_work import until

from umbel.status import reasons
from umbel_operator.cli.agent.agent import agent

CLIENT = "client:app"


class ReviewingSilo(AskingSilo):
    """Its commands get a site file with containers. The agent keeps that of `AskingSilo`, which needs no engine."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.with_containers = folder / "with-containers.yaml"
        self.with_containers.write_text(json.dumps(json.loads(self.file.read_text()) | {"process": {"container": {}}}))

    async def command(self, *words: str) -> str:
        where = [f"--site={self.with_containers}", f"--state-dir={self.state}"]
        return (await asyncio.to_thread(CliRunner().invoke, agent, [*words, *where], catch_exceptions=False)).output

    async def ask(self, job: str, image: str, client: str = CLIENT) -> None:
        self.submit(job, app={"image": image, "client": client})
        await self.asks_about(job)

    async def change_image(self, job: str, image: str) -> None:
        self.change(job, app={"image": image, "client": CLIENT})
        await until(lambda: self.requests()[f"{job}-x"].image == image)

    async def answer_and_forget(self, command: str, job: str, image: str) -> None:
        """Leaves an answer that only the audit record still has."""
        await self.ask(job, image)
        await self.command(command, job)
        await self.reaches(job, reasons.POLICY_ALLOWS if command == "approve" else reasons.DENIED)
        self.hub.remove(f"{job}-x")
        await until(lambda: f"{job}-x" not in self.requests())
