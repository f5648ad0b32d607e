"""Answers the requests of a job with a program, in the user's process: imports the user's code and calls its
questions."""

import traceback
from dataclasses import replace
from pathlib import Path
from typing import Any

from umbel.client.channel.requests import ClientSetup
from umbel.client.environment.user_process import UserProcess, prepared
from umbel.client.loader import load_app
from umbel.common.contracts.failure_report import Failure
from umbel.common.processes.child import ChildMessage
from umbel.core.questions.answering import QUESTION_FAILED, Respondent
from umbel.sdk.context import Dataset
from umbel.sdk.questions import QuestionContext, Refusal
from umbel.sdk.seeding import mix_secret, new_secret


class QuestionRequests:
    """The requests that a silo's process gets in a job with a program. Each public method answers one of them."""

    def __init__(self, setup: ClientSetup, process: UserProcess) -> None:
        self._process = process
        self._setup = setup
        self._app: object = None
        self._respondent: Respondent | None = None

    def begin(self, _: ChildMessage) -> None:
        """Imports the object that answers questions."""
        with prepared(replace(self._process, state=Path(self._setup.state))):
            self._app = load_app(self._setup.client, self._setup.paths)

    def join(self, request: ChildMessage) -> None:
        """Takes the fields of `QuestionContext` that the job decides."""
        setup = self._setup
        dataset = Dataset(setup.dataset, Path(setup.data) if setup.data else None)
        fields = dict(request.fields["context"])
        if fields.pop("secret_seeds", False):
            mix_secret(new_secret())
        fields = fields | {"table": (setup.table or {}) | fields.get("table", {})}
        context = QuestionContext(setup.silo, dataset, state_dir=Path(setup.state), **fields)
        self._respondent = Respondent(self._app, context)

    def answer(self, request: ChildMessage) -> bytes | list[Any]:
        """Returns the encoded answer to a question, or the arguments of its `Refusal` and its `Failure`."""
        assert self._respondent is not None, "set by join"
        try:
            return self._respondent.answer(request.fields["name"], request.body).to_bytes()
        except Refusal as refusal:
            failure = None
            if refusal.reason == QUESTION_FAILED and refusal.__cause__ is not None:
                traceback.print_exception(refusal.__cause__)
                failure = Failure.of(refusal.__cause__, self._setup.client).as_json()
            return [refusal.reason, refusal.detail, refusal.text, failure]
