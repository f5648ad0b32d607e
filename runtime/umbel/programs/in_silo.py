"""``python -m umbel.programs.in_silo``: the process that reads a silo's data and answers questions."""

from __future__ import annotations

import traceback
from pathlib import Path

from umbel.client.environment import workdir
from umbel.client.loader import LoadError
from umbel.client.usercode import breakpoints
from umbel.client.usercode.requests import ClientSetup
from umbel.core.questions.answering import QUESTION_FAILED, Respondent
from umbel.programs.loading import load_app
from umbel.sdk.context import Dataset
from umbel.sdk.questions import QuestionContext, Refusal
from umbel.wire.child import Parent


def main() -> None:
    client = Parent()
    setup = ClientSetup.from_message(client.receive()[0])
    breakpoints.pass_over(setup)
    workdir.enter(setup.workdir)
    try:
        app = load_app(setup.client, setup.paths)
    except LoadError as error:
        if error.__cause__ is not None and not isinstance(error.__cause__, ModuleNotFoundError):
            traceback.print_exception(error.__cause__)
        client.send({"fault": str(error)})
        client.receive()
        return
    client.send({})
    dataset = Dataset(setup.dataset, Path(setup.data) if setup.data else None)
    context = QuestionContext(setup.silo, dataset, state_dir=Path(setup.state), **client.receive()[0])
    respondent = Respondent(app, context)
    while True:
        said, payload = client.receive()
        try:
            client.send({}, respondent.answer(said["name"], payload).to_bytes())
        except Refusal as refusal:
            if refusal.reason == QUESTION_FAILED and refusal.__cause__ is not None:
                traceback.print_exception(refusal.__cause__)
            client.send({"refusal": [refusal.reason, refusal.detail, refusal.text]})


if __name__ == "__main__":
    main()
